"""The result of each method, for type checkers.

Written by `make reference` from the methods' declarations; change it there.
"""

from collections.abc import Mapping
from typing import Any, Literal, Protocol, TypeVar, overload

from gossipd.api import (
    approval,
    data,
    home,
    jobs,
    model_use,
    models,
    network,
    node,
    privacy,
    queue,
    reach,
    record,
    relays,
    runs,
    scripts,
    sites,
    steps,
    study,
    tokens,
    training,
)

Params = Mapping[str, Any] | list[Any] | None
Target = TypeVar("Target", contravariant=True)


class CallFunction(Protocol[Target]):
    """The type of `gossipd.client.call`."""

    @overload  # type: ignore[performance-limit, unused-ignore]
    def __call__(
        self, target: Target, method: Literal["dashboard.open"], params: Params = None
    ) -> tokens.DashboardLink: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["data.agree"], params: Params = None
    ) -> jobs.SubmittedJob: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["data.figures"], params: Params = None
    ) -> data.OwnScales: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["data.scales"], params: Params = None
    ) -> data.AgreedScales: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["data.share"], params: Params = None
    ) -> data.SharedScales: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["events.list"], params: Params = None
    ) -> node.EventList: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["events.subscribe"], params: Params = None
    ) -> node.Subscribed: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["home.delete"], params: Params = None
    ) -> home.DeletedDirectory: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["home.deletion"], params: Params = None
    ) -> home.DeletionPlan: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["home.discard"], params: Params = None
    ) -> list[home.HomeDirectory]: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["home.enter"], params: Params = None
    ) -> tokens.DashboardLink: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["home.export"], params: Params = None
    ) -> home.ExportedText: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["home.join"], params: Params = None
    ) -> tokens.DashboardLink: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["home.list"], params: Params = None
    ) -> list[home.HomeDirectory]: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["home.new"], params: Params = None
    ) -> tokens.DashboardLink: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["home.open"], params: Params = None
    ) -> tokens.DashboardLink: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.add"], params: Params = None
    ) -> jobs.JobMembership: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.approve"], params: Params = None
    ) -> approval.Approval: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.begin"], params: Params = None
    ) -> jobs.BegunStudy: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.copies"], params: Params = None
    ) -> jobs.DataCopies: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.decline"], params: Params = None
    ) -> jobs.Withdrawal: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.end_totals"], params: Params = None
    ) -> study.EndedTotals: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.join"], params: Params = None
    ) -> jobs.JobMembership: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.leave"], params: Params = None
    ) -> jobs.JobMembership: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.list"], params: Params = None
    ) -> jobs.JobList: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.pause"], params: Params = None
    ) -> jobs.JobOrder: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.picture"], params: Params = None
    ) -> model_use.AnswerPicture: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.record"], params: Params = None
    ) -> record.RunRecord: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.remove"], params: Params = None
    ) -> jobs.JobMembership: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.repeat"], params: Params = None
    ) -> jobs.RepeatedJob: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.results"], params: Params = None
    ) -> study.StudyResults: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.resume"], params: Params = None
    ) -> jobs.JobOrder: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.runs"], params: Params = None
    ) -> runs.DescribedRuns: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.show"], params: Params = None
    ) -> approval.ShownJob | approval.NoJob: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.stop"], params: Params = None
    ) -> jobs.JobOrder: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.submit"], params: Params = None
    ) -> jobs.SubmittedJob: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.total"], params: Params = None
    ) -> study.ScriptTotal | study.PendingTotal: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["job.withdraw"], params: Params = None
    ) -> jobs.Withdrawal: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["metrics.get"], params: Params = None
    ) -> training.MetricsHistory: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.compared"], params: Params = None
    ) -> sites.KeptComparison: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.delete"], params: Params = None
    ) -> models.DeletedRuns: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.describe"], params: Params = None
    ) -> model_use.DescribedModel: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.evaluate"], params: Params = None
    ) -> models.ModelEvaluation: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.export"], params: Params = None
    ) -> models.ExportedModel: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.export_folder"], params: Params = None
    ) -> models.ExportedFolder: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.gather"], params: Params = None
    ) -> models.GatheredModels: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.import"], params: Params = None
    ) -> models.ImportedModel: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.list"], params: Params = None
    ) -> models.RunList: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.match"], params: Params = None
    ) -> model_use.MatchedRecords: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.predict"], params: Params = None
    ) -> model_use.RecordAnswer: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.show"], params: Params = None
    ) -> sites.ShownComparison: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.sites"], params: Params = None
    ) -> sites.WordedSiteTable: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["model.validate"], params: Params = None
    ) -> model_use.PageValidation: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["network.cancel"], params: Params = None
    ) -> network.CancelledTicket: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["network.deputize"], params: Params = None
    ) -> network.NamedPeer: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["network.invite"], params: Params = None
    ) -> network.IssuedTicket: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["network.revoke"], params: Params = None
    ) -> network.RevokedMember: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["network.rotate"], params: Params = None
    ) -> network.RotatedKey: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["network.take_over"], params: Params = None
    ) -> network.TakenOver: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["network.tickets"], params: Params = None
    ) -> list[network.ListedTicket]: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["node.doctor"], params: Params = None
    ) -> node.Diagnosis: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["node.info"], params: Params = None
    ) -> node.NodeInfo: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["node.status"], params: Params = None
    ) -> node.NodeStatus: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["node.stop"], params: Params = None
    ) -> node.Stopping: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["overlay.join"], params: Params = None
    ) -> network.JoinedNetwork: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["overlay.leave"], params: Params = None
    ) -> network.Leaving: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["overlay.members"], params: Params = None
    ) -> list[network.ListedMember]: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["overlay.topology"], params: Params = None
    ) -> network.Topology: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["privacy.confirm"], params: Params = None
    ) -> privacy.DeclaredEpsilon: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["privacy.reset"], params: Params = None
    ) -> privacy.PrivacyReset: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["privacy.sent"], params: Params = None
    ) -> privacy.SentList: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["privacy.show"], params: Params = None
    ) -> privacy.PrivacyStatus: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["queue.add"], params: Params = None
    ) -> queue.QueueEntry: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["queue.cancel"], params: Params = None
    ) -> queue.QueueEntry: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["queue.list"], params: Params = None
    ) -> queue.Queue: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["queue.retry"], params: Params = None
    ) -> queue.QueueEntry: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["relay.add"], params: Params = None
    ) -> relays.AddedRelay: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["relay.list"], params: Params = None
    ) -> list[relays.ListedRelay]: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["relay.remove"], params: Params = None
    ) -> relays.RemovedRelay: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["rpc.discover"], params: Params = None
    ) -> node.OpenRpcDocument: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.allow_keys"], params: Params = None
    ) -> scripts.AllowedKeys: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.config"], params: Params = None
    ) -> scripts.FoundConfig: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.errors"], params: Params = None
    ) -> scripts.ScriptErrors: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.expect"], params: Params = None
    ) -> scripts.ExpectedScript: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.fetch_model"], params: Params = None
    ) -> scripts.FetchedModel: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.find_run"], params: Params = None
    ) -> scripts.FoundRun: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.keep_errors"], params: Params = None
    ) -> scripts.ScriptErrors: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.prepare"], params: Params = None
    ) -> scripts.RunStart: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.record_code"], params: Params = None
    ) -> scripts.RecordedCode: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.report"], params: Params = None
    ) -> scripts.ReportedMetrics: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["script.send_error"], params: Params = None
    ) -> scripts.ScriptErrors: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.add"], params: Params = None
    ) -> home.PlannedStudy: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.amend"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.approval"], params: Params = None
    ) -> steps.TermsToApprove | None: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.begin"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.cancel"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.choose"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.decline"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.draft"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.estimate"], params: Params = None
    ) -> steps.WithholdingEstimate: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.invite"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.match"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.reach"], params: Params = None
    ) -> reach.Reachability: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.reachability"], params: Params = None
    ) -> reach.Reachability: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.rejoin"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.rematch"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.repeat"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.review"], params: Params = None
    ) -> steps.ReviewedTerms: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.save"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.state"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.status"], params: Params = None
    ) -> steps.StepStatus: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.studies"], params: Params = None
    ) -> home.NetworkStudies: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.submit"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.ticket"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["steps.use"], params: Params = None
    ) -> steps.StepState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["token.issue"], params: Params = None
    ) -> tokens.IssuedToken: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["token.list"], params: Params = None
    ) -> list[tokens.ListedToken]: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["token.revoke"], params: Params = None
    ) -> tokens.RevokedToken: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.allow"], params: Params = None
    ) -> training.AllowedNames: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.block"], params: Params = None
    ) -> training.BlockedPeer: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.disallow"], params: Params = None
    ) -> training.AllowedNames: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.pause"], params: Params = None
    ) -> training.PausedTraining: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.prepare"], params: Params = None
    ) -> training.ChosenPreparation: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.resume"], params: Params = None
    ) -> training.ResumedTraining: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.start"], params: Params = None
    ) -> training.TrainingState: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.status"], params: Params = None
    ) -> training.TrainStatus: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.stop"], params: Params = None
    ) -> training.StoppedTraining: ...
    @overload
    def __call__(
        self, target: Target, method: Literal["train.unblock"], params: Params = None
    ) -> training.BlockedPeer: ...
    @overload
    def __call__(self, target: Target, method: str, params: Params = None) -> Any: ...


class CallMethod(Protocol):
    """The type of `Daemon.call`."""

    @overload  # type: ignore[performance-limit, unused-ignore]
    def __call__(
        self, method: Literal["dashboard.open"], **params: Any
    ) -> tokens.DashboardLink: ...
    @overload
    def __call__(self, method: Literal["data.agree"], **params: Any) -> jobs.SubmittedJob: ...
    @overload
    def __call__(self, method: Literal["data.figures"], **params: Any) -> data.OwnScales: ...
    @overload
    def __call__(self, method: Literal["data.scales"], **params: Any) -> data.AgreedScales: ...
    @overload
    def __call__(self, method: Literal["data.share"], **params: Any) -> data.SharedScales: ...
    @overload
    def __call__(self, method: Literal["events.list"], **params: Any) -> node.EventList: ...
    @overload
    def __call__(self, method: Literal["events.subscribe"], **params: Any) -> node.Subscribed: ...
    @overload
    def __call__(self, method: Literal["home.delete"], **params: Any) -> home.DeletedDirectory: ...
    @overload
    def __call__(self, method: Literal["home.deletion"], **params: Any) -> home.DeletionPlan: ...
    @overload
    def __call__(
        self, method: Literal["home.discard"], **params: Any
    ) -> list[home.HomeDirectory]: ...
    @overload
    def __call__(self, method: Literal["home.enter"], **params: Any) -> tokens.DashboardLink: ...
    @overload
    def __call__(self, method: Literal["home.export"], **params: Any) -> home.ExportedText: ...
    @overload
    def __call__(self, method: Literal["home.join"], **params: Any) -> tokens.DashboardLink: ...
    @overload
    def __call__(self, method: Literal["home.list"], **params: Any) -> list[home.HomeDirectory]: ...
    @overload
    def __call__(self, method: Literal["home.new"], **params: Any) -> tokens.DashboardLink: ...
    @overload
    def __call__(self, method: Literal["home.open"], **params: Any) -> tokens.DashboardLink: ...
    @overload
    def __call__(self, method: Literal["job.add"], **params: Any) -> jobs.JobMembership: ...
    @overload
    def __call__(self, method: Literal["job.approve"], **params: Any) -> approval.Approval: ...
    @overload
    def __call__(self, method: Literal["job.begin"], **params: Any) -> jobs.BegunStudy: ...
    @overload
    def __call__(self, method: Literal["job.copies"], **params: Any) -> jobs.DataCopies: ...
    @overload
    def __call__(self, method: Literal["job.decline"], **params: Any) -> jobs.Withdrawal: ...
    @overload
    def __call__(self, method: Literal["job.end_totals"], **params: Any) -> study.EndedTotals: ...
    @overload
    def __call__(self, method: Literal["job.join"], **params: Any) -> jobs.JobMembership: ...
    @overload
    def __call__(self, method: Literal["job.leave"], **params: Any) -> jobs.JobMembership: ...
    @overload
    def __call__(self, method: Literal["job.list"], **params: Any) -> jobs.JobList: ...
    @overload
    def __call__(self, method: Literal["job.pause"], **params: Any) -> jobs.JobOrder: ...
    @overload
    def __call__(
        self, method: Literal["job.picture"], **params: Any
    ) -> model_use.AnswerPicture: ...
    @overload
    def __call__(self, method: Literal["job.record"], **params: Any) -> record.RunRecord: ...
    @overload
    def __call__(self, method: Literal["job.remove"], **params: Any) -> jobs.JobMembership: ...
    @overload
    def __call__(self, method: Literal["job.repeat"], **params: Any) -> jobs.RepeatedJob: ...
    @overload
    def __call__(self, method: Literal["job.results"], **params: Any) -> study.StudyResults: ...
    @overload
    def __call__(self, method: Literal["job.resume"], **params: Any) -> jobs.JobOrder: ...
    @overload
    def __call__(self, method: Literal["job.runs"], **params: Any) -> runs.DescribedRuns: ...
    @overload
    def __call__(
        self, method: Literal["job.show"], **params: Any
    ) -> approval.ShownJob | approval.NoJob: ...
    @overload
    def __call__(self, method: Literal["job.stop"], **params: Any) -> jobs.JobOrder: ...
    @overload
    def __call__(self, method: Literal["job.submit"], **params: Any) -> jobs.SubmittedJob: ...
    @overload
    def __call__(
        self, method: Literal["job.total"], **params: Any
    ) -> study.ScriptTotal | study.PendingTotal: ...
    @overload
    def __call__(self, method: Literal["job.withdraw"], **params: Any) -> jobs.Withdrawal: ...
    @overload
    def __call__(
        self, method: Literal["metrics.get"], **params: Any
    ) -> training.MetricsHistory: ...
    @overload
    def __call__(
        self, method: Literal["model.compared"], **params: Any
    ) -> sites.KeptComparison: ...
    @overload
    def __call__(self, method: Literal["model.delete"], **params: Any) -> models.DeletedRuns: ...
    @overload
    def __call__(
        self, method: Literal["model.describe"], **params: Any
    ) -> model_use.DescribedModel: ...
    @overload
    def __call__(
        self, method: Literal["model.evaluate"], **params: Any
    ) -> models.ModelEvaluation: ...
    @overload
    def __call__(self, method: Literal["model.export"], **params: Any) -> models.ExportedModel: ...
    @overload
    def __call__(
        self, method: Literal["model.export_folder"], **params: Any
    ) -> models.ExportedFolder: ...
    @overload
    def __call__(self, method: Literal["model.gather"], **params: Any) -> models.GatheredModels: ...
    @overload
    def __call__(self, method: Literal["model.import"], **params: Any) -> models.ImportedModel: ...
    @overload
    def __call__(self, method: Literal["model.list"], **params: Any) -> models.RunList: ...
    @overload
    def __call__(
        self, method: Literal["model.match"], **params: Any
    ) -> model_use.MatchedRecords: ...
    @overload
    def __call__(
        self, method: Literal["model.predict"], **params: Any
    ) -> model_use.RecordAnswer: ...
    @overload
    def __call__(self, method: Literal["model.show"], **params: Any) -> sites.ShownComparison: ...
    @overload
    def __call__(self, method: Literal["model.sites"], **params: Any) -> sites.WordedSiteTable: ...
    @overload
    def __call__(
        self, method: Literal["model.validate"], **params: Any
    ) -> model_use.PageValidation: ...
    @overload
    def __call__(
        self, method: Literal["network.cancel"], **params: Any
    ) -> network.CancelledTicket: ...
    @overload
    def __call__(self, method: Literal["network.deputize"], **params: Any) -> network.NamedPeer: ...
    @overload
    def __call__(
        self, method: Literal["network.invite"], **params: Any
    ) -> network.IssuedTicket: ...
    @overload
    def __call__(
        self, method: Literal["network.revoke"], **params: Any
    ) -> network.RevokedMember: ...
    @overload
    def __call__(self, method: Literal["network.rotate"], **params: Any) -> network.RotatedKey: ...
    @overload
    def __call__(
        self, method: Literal["network.take_over"], **params: Any
    ) -> network.TakenOver: ...
    @overload
    def __call__(
        self, method: Literal["network.tickets"], **params: Any
    ) -> list[network.ListedTicket]: ...
    @overload
    def __call__(self, method: Literal["node.doctor"], **params: Any) -> node.Diagnosis: ...
    @overload
    def __call__(self, method: Literal["node.info"], **params: Any) -> node.NodeInfo: ...
    @overload
    def __call__(self, method: Literal["node.status"], **params: Any) -> node.NodeStatus: ...
    @overload
    def __call__(self, method: Literal["node.stop"], **params: Any) -> node.Stopping: ...
    @overload
    def __call__(self, method: Literal["overlay.join"], **params: Any) -> network.JoinedNetwork: ...
    @overload
    def __call__(self, method: Literal["overlay.leave"], **params: Any) -> network.Leaving: ...
    @overload
    def __call__(
        self, method: Literal["overlay.members"], **params: Any
    ) -> list[network.ListedMember]: ...
    @overload
    def __call__(self, method: Literal["overlay.topology"], **params: Any) -> network.Topology: ...
    @overload
    def __call__(
        self, method: Literal["privacy.confirm"], **params: Any
    ) -> privacy.DeclaredEpsilon: ...
    @overload
    def __call__(self, method: Literal["privacy.reset"], **params: Any) -> privacy.PrivacyReset: ...
    @overload
    def __call__(self, method: Literal["privacy.sent"], **params: Any) -> privacy.SentList: ...
    @overload
    def __call__(self, method: Literal["privacy.show"], **params: Any) -> privacy.PrivacyStatus: ...
    @overload
    def __call__(self, method: Literal["queue.add"], **params: Any) -> queue.QueueEntry: ...
    @overload
    def __call__(self, method: Literal["queue.cancel"], **params: Any) -> queue.QueueEntry: ...
    @overload
    def __call__(self, method: Literal["queue.list"], **params: Any) -> queue.Queue: ...
    @overload
    def __call__(self, method: Literal["queue.retry"], **params: Any) -> queue.QueueEntry: ...
    @overload
    def __call__(self, method: Literal["relay.add"], **params: Any) -> relays.AddedRelay: ...
    @overload
    def __call__(
        self, method: Literal["relay.list"], **params: Any
    ) -> list[relays.ListedRelay]: ...
    @overload
    def __call__(self, method: Literal["relay.remove"], **params: Any) -> relays.RemovedRelay: ...
    @overload
    def __call__(self, method: Literal["rpc.discover"], **params: Any) -> node.OpenRpcDocument: ...
    @overload
    def __call__(
        self, method: Literal["script.allow_keys"], **params: Any
    ) -> scripts.AllowedKeys: ...
    @overload
    def __call__(self, method: Literal["script.config"], **params: Any) -> scripts.FoundConfig: ...
    @overload
    def __call__(self, method: Literal["script.errors"], **params: Any) -> scripts.ScriptErrors: ...
    @overload
    def __call__(
        self, method: Literal["script.expect"], **params: Any
    ) -> scripts.ExpectedScript: ...
    @overload
    def __call__(
        self, method: Literal["script.fetch_model"], **params: Any
    ) -> scripts.FetchedModel: ...
    @overload
    def __call__(self, method: Literal["script.find_run"], **params: Any) -> scripts.FoundRun: ...
    @overload
    def __call__(
        self, method: Literal["script.keep_errors"], **params: Any
    ) -> scripts.ScriptErrors: ...
    @overload
    def __call__(self, method: Literal["script.prepare"], **params: Any) -> scripts.RunStart: ...
    @overload
    def __call__(
        self, method: Literal["script.record_code"], **params: Any
    ) -> scripts.RecordedCode: ...
    @overload
    def __call__(
        self, method: Literal["script.report"], **params: Any
    ) -> scripts.ReportedMetrics: ...
    @overload
    def __call__(
        self, method: Literal["script.send_error"], **params: Any
    ) -> scripts.ScriptErrors: ...
    @overload
    def __call__(self, method: Literal["steps.add"], **params: Any) -> home.PlannedStudy: ...
    @overload
    def __call__(self, method: Literal["steps.amend"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(
        self, method: Literal["steps.approval"], **params: Any
    ) -> steps.TermsToApprove | None: ...
    @overload
    def __call__(self, method: Literal["steps.begin"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.cancel"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.choose"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.decline"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.draft"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(
        self, method: Literal["steps.estimate"], **params: Any
    ) -> steps.WithholdingEstimate: ...
    @overload
    def __call__(self, method: Literal["steps.invite"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.match"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.reach"], **params: Any) -> reach.Reachability: ...
    @overload
    def __call__(
        self, method: Literal["steps.reachability"], **params: Any
    ) -> reach.Reachability: ...
    @overload
    def __call__(self, method: Literal["steps.rejoin"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.rematch"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.repeat"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.review"], **params: Any) -> steps.ReviewedTerms: ...
    @overload
    def __call__(self, method: Literal["steps.save"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.state"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.status"], **params: Any) -> steps.StepStatus: ...
    @overload
    def __call__(self, method: Literal["steps.studies"], **params: Any) -> home.NetworkStudies: ...
    @overload
    def __call__(self, method: Literal["steps.submit"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.ticket"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["steps.use"], **params: Any) -> steps.StepState: ...
    @overload
    def __call__(self, method: Literal["token.issue"], **params: Any) -> tokens.IssuedToken: ...
    @overload
    def __call__(
        self, method: Literal["token.list"], **params: Any
    ) -> list[tokens.ListedToken]: ...
    @overload
    def __call__(self, method: Literal["token.revoke"], **params: Any) -> tokens.RevokedToken: ...
    @overload
    def __call__(self, method: Literal["train.allow"], **params: Any) -> training.AllowedNames: ...
    @overload
    def __call__(self, method: Literal["train.block"], **params: Any) -> training.BlockedPeer: ...
    @overload
    def __call__(
        self, method: Literal["train.disallow"], **params: Any
    ) -> training.AllowedNames: ...
    @overload
    def __call__(
        self, method: Literal["train.pause"], **params: Any
    ) -> training.PausedTraining: ...
    @overload
    def __call__(
        self, method: Literal["train.prepare"], **params: Any
    ) -> training.ChosenPreparation: ...
    @overload
    def __call__(
        self, method: Literal["train.resume"], **params: Any
    ) -> training.ResumedTraining: ...
    @overload
    def __call__(self, method: Literal["train.start"], **params: Any) -> training.TrainingState: ...
    @overload
    def __call__(self, method: Literal["train.status"], **params: Any) -> training.TrainStatus: ...
    @overload
    def __call__(
        self, method: Literal["train.stop"], **params: Any
    ) -> training.StoppedTraining: ...
    @overload
    def __call__(self, method: Literal["train.unblock"], **params: Any) -> training.BlockedPeer: ...
    @overload
    def __call__(self, method: str, **params: Any) -> Any: ...
