import pytest

from gossipd.script.runs.config_values import run_in_words
from gossipd.script.runs.credentials import HIDDEN, is_credential, is_doubtful, without_credentials

RANDOM = "a1B2" * 9


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *((key, "swordfish") for key in ("hf_token", "HF_TOKEN", "wandbApiKey", "db_password")),
        *((key, RANDOM) for key in ("token", "wandb_key", "token_for_hub")),
        *(("extra", prefix + RANDOM) for prefix in ("hf_", "ghp_", "sk-proj-", "Bearer ")),
        *((key, "swordfish") for key in ("pwd", "db_pass", "password_db", "api_key_openai")),
        ("token", "s3cr3t-T0k_en-Zx81-qq"),
        *((key, RANDOM) for key in ("telegram_token", "openai_key", "github_pat", "basic_auth")),
        *((key, RANDOM) for key in ("encryption_key", "ssh_key", "smtp_pass", "auth_header")),
        *((key, RANDOM) for key in ("use_auth_token", "no_reply_password")),
        ("aws_secret_access_key", f"/{RANDOM}/{RANDOM}"),
        ("storage", "postgresql://optuna:swordfish@db/trials"),
        ("url", "https://example.org/data?token=abc"),
        ("hook", f"https://hooks.slack.com/services/T0MADEUP/B0MADEUP/{RANDOM}"),
        ("groq", f"gsk_{RANDOM}"),
        ("token", "3f2b8c1e-9a4d-4e7b-8c2a-1d5e6f7a8b00"),
        *((key, "correct_horse_48") for key in ("secret_key", "api_key")),
        ("api_key", "Llama-3.2-1B-Instruct-4bit"),
    ],
)
def test_a_credential_is_recognized_and_not_named(key, value):
    assert is_credential(key, value)
    assert run_in_words("", {key: value}) == f"the run ({key}='{HIDDEN}')"
    flat_key = f"experiment.config.{key}"
    assert without_credentials({flat_key: value}) == {flat_key: HIDDEN}
    assert without_credentials({flat_key: value}, for_owner=True) == {flat_key: HIDDEN}
    assert not is_doubtful(key, value)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *((key, "Llama-3.2-1B-Instruct-4bit") for key in ("model_key", "hub_model_key")),
        *((key, "Llama-3.2-1B-Instruct-4bit") for key in ("token_model", "second_pass")),
        *((key, RANDOM) for key in ("cache_key", "key", "pat_id", "wandb_run_key", "mask_token")),
        ("password_column", "pw"),
        ("api_key_header", "X-Api-Key"),
        ("use_api_key", "never"),
        ("pwd", "/home/ann/project"),
        ("private_key", "~/.ssh/id_rsa"),
        ("hf_token", "${HF_TOKEN}"),
        ("voice", "sk-SK-ViktoriaNeural-v2-large"),
        ("pooling", "token=cls"),
        ("token", "Llama-3.2-1B-Instruct-4bit"),
        ("pin_password", 48151623),
        ("redcap", "A1B2C3D4E5F60718293A4B5C6D7E8F90"),
        ("wandb", "9f8e7d6c5b4a39281706f5e4d3c2b1a098765433"),
        *((key, "sommer24") for key in ("token", "auth")),
        ("db_pw", "Sommer2024!x"),
        ("login", "bob:Sommer2024x"),
        *((key, "sessionid=8f3kd92ls0a7x6c5v4b3n2m1") for key in ("cookie", "header")),
        ("notify", "https://chat.example.org/hooks/Xy7Zq2Lm9Np4Rs6Tv8Wb1Cd3"),
    ],
)
def test_what_only_might_be_a_credential_is_doubtful_and_shown_only_to_the_owner(key, value):
    assert is_doubtful(key, value)
    assert run_in_words("", {key: value}) == f"the run ({key}='{HIDDEN}')"
    flat = {f"experiment.config.{key}": value}
    assert without_credentials(flat) == dict.fromkeys(flat, HIDDEN)
    assert without_credentials(flat, for_owner=True) == flat


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("max_tokens", 512),
        ("max_tokens", "512"),
        ("tokenizer", "sentence-transformers/all-MiniLM-L6-v2"),
        ("pad_token", "<|reserved_special_token_250|>"),
        ("label_key", "diagnosis_icd10_at_discharge"),
        ("revision", "0123456789abcdef" * 2),
        ("hf_token", ""),
        ("use_auth_token", "yes"),
        ("model", "sk-learn-random-forest-depth-10"),
        ("blur", "sig=0.5"),
        ("password_file", "/run/secrets/db"),
        ("model", "hf_hub:timm/resnet18.a1_in1k"),
        ("url", "https://example.org:8443/a@b"),
        ("api_key", "EMPTY"),
        ("use_api_key", True),
        ("max_password_length", 4096),
        ("seed", 48151623),
        *((key, "0123456789abcdef" * 2) for key in ("git_commit", "dataSha256", "mlflow_run_id")),
        *(("base", start + "0123456789abcdef" * 2) for start in ("org/net@", "runs/", "sha256:")),
        ("trial", "3f2b8c1e-9a4d-4e7b-8c2a-1d5e6f7a8b9c"),
        ("weights", "/scratch/Xy7Zq2Lm9Np4Rs6Tv8Wb1Cd3/model.pt"),
        ("model", "EfficientNetV2B0ImageNet21k"),
        ("model", "Qwen/Qwen2.5-0.5B-Instruct-GPTQ-Int4"),
    ],
)
def test_an_ordinary_value_is_none(key, value):
    assert not is_credential(key, value)
    assert not is_doubtful(key, value)


def test_only_a_config_is_changed_and_only_in_the_copy():
    job = {"columns": {"password": "text"}, "experiment": {"config": {"password": "swordfish"}}}
    assert without_credentials(job) == job | {"experiment": {"config": {"password": HIDDEN}}}
    assert job["experiment"]["config"]["password"] == "swordfish"
    assert without_credentials({"config.password": "x"}) == {"config.password": HIDDEN}
