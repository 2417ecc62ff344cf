"""`gossipctl validate`: judge an exported model on records with outcomes. It needs no daemon."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from cli.control.command import Arguments, Commands, present
from cli.printable import printable_answer
from cli.transfers import write_errors
from cli.whole_files import written
from gossipd.client import USAGE, ControlError, Target, data_dir_of
from gossipd_study.commands.data import add_notation
from gossipd_study.commands.prediction import (
    add_device,
    check_output,
    device_for,
    own_table_for,
    used_model,
)
from gossipd_study.commands.results import sections_text

if TYPE_CHECKING:
    from gossipd.api.model_use import Validation
    from gossipd_study.report.document import Document


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "validate",
        "judge an exported model on records with outcomes, with intervals",
        _validate,
        "gossipctl validate ward.safetensors known.csv",
        "gossipctl validate ward.safetensors known.xlsx --output validation.html",
    )
    command.add_argument("file", type=Path, help="a file of 'gossipctl model export'")
    command.add_argument("records", help="a table, or a folder of pictures with one for each class")
    command.add_argument(
        "--output", type=Path, metavar="FILE", help="also write an HTML page, with the plots"
    )
    command.add_argument(
        "--site", default="", metavar="NAME", help="whose base rate to assume (default: a new site)"
    )
    command.add_argument("--base", default="", metavar="FOLDER", help="the model's pretrained base")
    command.add_argument(
        "--config", type=Path, help="gossipd.toml with your own words for columns and values"
    )
    add_device(command)
    add_notation(command)


def _validate(target: Target, arguments: Arguments) -> None:
    # Imported here: other commands do not need them.
    from cli.programs import ask
    from gossipd_study.commands.model_code import facts_in
    from gossipd_study.home.directories import data_directories
    from gossipd_study.model_origin import provenance_of
    from gossipd_study.model_questions import Validate
    from gossipd_study.report import page
    from gossipd_study.report.validation import validation_report
    from learner.schema import SchemaError

    check_output(arguments)
    run = str(facts_in(arguments.file).get("run", ""))
    try:
        own = own_table_for(arguments)
        provenance = provenance_of(arguments.file)
        data_dirs = data_directories(data_dir_of(arguments.data_dir).absolute())
        run_folders = provenance.run_folders(run, data_dirs)
    except (SchemaError, OSError) as error:
        raise ControlError(USAGE, str(error)) from None

    def report(validation: Validation) -> Document:
        about = f"{arguments.file.name} on {Path(arguments.records).name}"
        return validation_report(validation, printable_answer(provenance.origin), about)

    def validate() -> Validation:
        model = used_model(arguments)
        device = device_for(arguments)
        validation = ask(Validate(model, arguments.records, own, run_folders, device=device))
        validation["warnings"][:0] = provenance.origin["warnings"]
        if arguments.output:
            with write_errors(arguments.output), written(arguments.output) as file:
                file.write(page.write(report(printable_answer(validation))).encode())
        return validation

    def shown(validation: Validation) -> str:
        return sections_text(report(validation).sections)

    present(validate, shown, arguments, doing="validating")
