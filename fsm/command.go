package fsm

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// Command is a change to the state. Only this package can define commands, and each kind has a number that is never reused.
//
// A command is encoded as an array of its fields in order. New fields must be appended; they are zero when an older encoding is
// decoded.
type Command interface {
	kind() Kind
	// apply validates the command and then writes. If it returns a rejection, it must not have written anything.
	apply(t *tx) *Error
	// auditSummary returns the command's target and a description for the audit log, without secrets. Both are stored in the state, so
	// their wording must not change at a released feature level.
	auditSummary() (target, detail string)
}

// Kind identifies a command type on disk and on the wire. Numbers are never changed or reused.
type Kind uint16

// The numbers are part of the Raft log's format, so new kinds are only appended.
const (
	KindInitCluster       Kind = 1
	KindAdmitNode         Kind = 2
	KindReportNode        Kind = 3
	KindUpdateNode        Kind = 4
	KindSetNodeState      Kind = 5
	KindRemoveNode        Kind = 6
	KindRenameCluster     Kind = 7
	KindRaiseFeatureLevel Kind = 8
	KindSetSetting        Kind = 9
	KindUnsetSetting      Kind = 10
	KindImportSettings    Kind = 11
	KindCreateJoinToken   Kind = 12
	KindRevokeJoinToken   Kind = 13
	KindCreateToken       Kind = 14
	KindRevokeToken       Kind = 15
	KindPutSecret         Kind = 16
	KindPutDataKey        Kind = 17
	KindPutTask           Kind = 18
	KindRemoveTask        Kind = 19
	KindPauseTask         Kind = 20
	KindRequestRun        Kind = 21
	KindClaimOccurrence   Kind = 22
	KindStartOccurrence   Kind = 23
	KindRenewOccurrence   Kind = 24
	KindFinishOccurrence  Kind = 25
	KindLoseOccurrence    Kind = 26
	KindSkipOccurrence    Kind = 27
	KindPutRule           Kind = 28
	KindRemoveRule        Kind = 29
	KindDrainNode         Kind = 30
	KindEndDrain          Kind = 31
	KindRemoveSecret      Kind = 32
	KindIssueToken        Kind = 33
	KindNoteUses          Kind = 34
	KindSignOut           Kind = 35
	KindReplaceCA         Kind = 36
	KindPutAuthority      Kind = 37
	KindReportCredential  Kind = 38
	KindRemoveDataKey     Kind = 39
	KindSealSetting       Kind = 40
	KindApplyLicense      Kind = 41
	KindReportTwin        Kind = 42
	KindPromoteNode       Kind = 43
	KindAssignSeat        Kind = 44
	KindReleaseSeat       Kind = 45
	KindFreeDocument      Kind = 46
	KindTakeSeat          Kind = 47
	KindMoveSeats         Kind = 48
	KindLeaveSeats        Kind = 49
	KindRenewPass         Kind = 50
	KindLeaseSeats        Kind = 51
	KindCancelOccurrence  Kind = 52
	KindSpreadOccurrence  Kind = 53
	KindOfferWork         Kind = 54
	KindSealTaskSecret    Kind = 55
	KindForgetTaskSecret  Kind = 56
	KindSetClock          Kind = 57
	KindAcknowledge       Kind = 58
	KindMergeSeats        Kind = 59
	KindPutLibrary        Kind = 60
	KindRemoveLibrary     Kind = 61
	KindReportCarrier     Kind = 62
	KindStageFiles        Kind = 63
	KindUnstageFiles      Kind = 64
	KindPublishFiles      Kind = 65
	KindPublishFound      Kind = 66
	KindCleanFiles        Kind = 67
	KindSweepFiles        Kind = 68
	KindPutWritingTask    Kind = 69
	KindPublishRun        Kind = 70
	KindPutApplication    Kind = 71
	KindRemoveApplication Kind = 72
	KindPutProvider       Kind = 73
	KindRemoveProvider    Kind = 74
	KindSignOutUser       Kind = 75
	KindEndPass           Kind = 76
	KindPutGrant          Kind = 77
	KindRemoveGrant       Kind = 78
	KindRequestRunAt      Kind = 79
	KindReadLog           Kind = 80
	KindSetEngine         Kind = 81
	KindMoveSession       Kind = 82
	KindSilenceWarning    Kind = 84
	KindTestAlarm         Kind = 85
	KindPutUser           Kind = 86
	KindRemoveUser        Kind = 87
	KindChangePassword    Kind = 88

	KindPutReceiver    Kind = 120
	KindRemoveReceiver Kind = 121
	KindRecordAlerts   Kind = 122
	KindRecordDelivery Kind = 123

	KindStageTransaction  Kind = 110
	KindCommitTransaction Kind = 111

	KindPutCatalogueEntry    Kind = 90
	KindRemoveCatalogueEntry Kind = 91
	KindPutSeatGroup         Kind = 95
	KindSeatMember           Kind = 96
	KindCreateUserToken      Kind = 97
	KindRevokeUserToken      Kind = 98
	KindLogOut               Kind = 99

	KindPutCertificate    Kind = 130
	KindRemoveCertificate Kind = 131
	KindRenewCertificate  Kind = 132
	KindRecordOrder       Kind = 133

	KindAddLogLibrary Kind = 134

	KindPutOneWriterLibrary Kind = 140
	KindPublishOpen         Kind = 141
	KindClaimHome           Kind = 142
	KindHandOverHome        Kind = 143
	KindReleaseHome         Kind = 144
	KindLoseHomes           Kind = 145
	KindPutExpiringLibrary  Kind = 146
	KindExpireFiles         Kind = 147

	KindDrainForRestart Kind = 150
	KindEndRestart      Kind = 151
	KindRestartAgent    Kind = 152

	KindRecordDeployment Kind = 156
	KindPublishApps      Kind = 157

	KindExtendLease Kind = 158
	KindEndRound    Kind = 159

	KindReplaceRecoveryKey Kind = 160

	KindSetAppSecret Kind = 182

	KindRemoveAppGrants  Kind = 190
	KindEndConsoleSignIn Kind = 191
	KindCloseSession     Kind = 192

	KindEndInterruptions Kind = 200
	KindAbandonWork      Kind = 201
	KindMarkHome         Kind = 202

	KindStageSeats  Kind = 210
	KindAssignSeats Kind = 211
)

// Proposer specifies who may propose a kind of command.
type Proposer uint8

// Each kind of command has exactly one of these proposers; see Kind.Proposer.
const (
	ByOperator Proposer = iota // a person or program with the required role
	ByAgent                    // any agent, about itself
	ByLeader                   // only the leader
)

// info describes a kind: its stable name in audits and metrics, the feature level
// since which it exists, and who may propose it.
type info struct {
	name  string
	level uint32
	by    Proposer
	role  Role // the required role if by is ByOperator
	make  func() Command
}

func kinds() map[Kind]info {
	return map[Kind]info{
		KindInitCluster:       {"cluster.init", 1, ByLeader, "", func() Command { return new(InitCluster) }},
		KindAdmitNode:         {"node.admit", 1, ByLeader, "", func() Command { return new(AdmitNode) }},
		KindReportNode:        {"node.report", 1, ByAgent, "", func() Command { return new(ReportNode) }},
		KindUpdateNode:        {"node.set", 1, ByOperator, RoleAdmin, func() Command { return new(UpdateNode) }},
		KindSetNodeState:      {"node.state", 1, ByOperator, RoleOperator, func() Command { return new(SetNodeState) }},
		KindRemoveNode:        {"node.remove", 1, ByOperator, RoleAdmin, func() Command { return new(RemoveNode) }},
		KindRenameCluster:     {"cluster.rename", 1, ByOperator, RoleAdmin, func() Command { return new(RenameCluster) }},
		KindRaiseFeatureLevel: {"cluster.feature_level", 1, ByLeader, "", func() Command { return new(RaiseFeatureLevel) }},
		KindSetSetting:        {"setting.set", 1, ByOperator, RoleAdmin, func() Command { return new(SetSetting) }},
		KindUnsetSetting:      {"setting.unset", 1, ByOperator, RoleAdmin, func() Command { return new(UnsetSetting) }},
		KindImportSettings:    {"setting.import", 1, ByOperator, RoleAdmin, func() Command { return new(ImportSettings) }},
		KindCreateJoinToken:   {"join-token.create", 1, ByOperator, RoleAdmin, func() Command { return new(CreateJoinToken) }},
		KindRevokeJoinToken:   {"join-token.revoke", 1, ByOperator, RoleAdmin, func() Command { return new(RevokeJoinToken) }},
		KindCreateToken:       {"token.create", 1, ByOperator, RoleAdmin, func() Command { return new(CreateToken) }},
		KindRevokeToken:       {"token.revoke", 1, ByOperator, RoleAdmin, func() Command { return new(RevokeToken) }},
		KindPutSecret:         {"secret.put", 1, ByLeader, "", func() Command { return new(PutSecret) }},
		KindPutDataKey:        {"data-key.put", 1, ByLeader, "", func() Command { return new(PutDataKey) }},
		KindPutTask:           {"task.put", 1, ByOperator, RoleScheduler, func() Command { return new(PutTask) }},
		KindRemoveTask:        {"task.remove", 1, ByOperator, RoleScheduler, func() Command { return new(RemoveTask) }},
		KindPauseTask:         {"task.pause", 1, ByOperator, RoleScheduler, func() Command { return new(PauseTask) }},
		KindRequestRun:        {"task.run", 1, ByOperator, RoleRunner, func() Command { return new(RequestRun) }},
		KindClaimOccurrence:   {"occurrence.claim", 1, ByLeader, "", func() Command { return new(ClaimOccurrence) }},
		KindStartOccurrence:   {"occurrence.start", 1, ByAgent, "", func() Command { return new(StartOccurrence) }},
		KindRenewOccurrence:   {"occurrence.renew", 1, ByAgent, "", func() Command { return new(RenewOccurrence) }},
		KindFinishOccurrence:  {"occurrence.finish", 1, ByAgent, "", func() Command { return new(FinishOccurrence) }},
		KindLoseOccurrence:    {"occurrence.lose", 1, ByLeader, "", func() Command { return new(LoseOccurrence) }},
		KindSkipOccurrence:    {"occurrence.skip", 1, ByLeader, "", func() Command { return new(SkipOccurrence) }},
		KindPutRule:           {"rule.put", levelRules, ByOperator, RoleAdmin, func() Command { return new(PutRule) }},
		KindRemoveRule:        {"rule.remove", levelRules, ByOperator, RoleAdmin, func() Command { return new(RemoveRule) }},
		KindDrainNode:         {"node.drain", levelRules, ByOperator, RoleOperator, func() Command { return new(DrainNode) }},
		KindEndDrain:          {"node.drained", levelRules, ByAgent, "", func() Command { return new(EndDrain) }},
		KindRemoveSecret:      {"secret.remove", levelRules, ByLeader, "", func() Command { return new(RemoveSecret) }},
		KindIssueToken:        {"token.issue", levelAccess, ByOperator, RoleAdmin, func() Command { return new(IssueToken) }},
		KindNoteUses:          {"token.uses", levelAccess, ByAgent, "", func() Command { return new(NoteUses) }},
		KindSignOut:           {"token.sign-out", levelAccess, ByOperator, RoleViewer, func() Command { return new(SignOut) }},
		KindReplaceCA:         {"ca.replace", levelAccess, ByOperator, RoleAdmin, func() Command { return new(ReplaceCA) }},
		KindPutAuthority:      {"ca.phase", levelAccess, ByLeader, "", func() Command { return new(PutAuthority) }},
		KindReportCredential:  {"node.credential", levelAccess, ByAgent, "", func() Command { return new(ReportCredential) }},
		KindRemoveDataKey:     {"data-key.remove", levelAccess, ByLeader, "", func() Command { return new(RemoveDataKey) }},
		KindSealSetting:       {"setting.seal", levelAccess, ByOperator, RoleAdmin, func() Command { return new(SealSetting) }},
		KindApplyLicense:      {"license.apply", levelLicense, ByOperator, RoleLicense, func() Command { return new(ApplyLicense) }},
		KindReportTwin:        {"license.twin", levelLicense, ByAgent, "", func() Command { return new(ReportTwin) }},
		KindPromoteNode:       {"node.promote", levelLicense, ByLeader, "", func() Command { return new(PromoteNode) }},
		KindAssignSeat:        {"seat.assign", levelLicense, ByOperator, RoleLicense, func() Command { return new(AssignSeat) }},
		KindReleaseSeat:       {"seat.release", levelLicense, ByOperator, RoleLicense, func() Command { return new(ReleaseSeat) }},
		KindFreeDocument:      {"seat.free-document", levelLicense, ByOperator, RoleLicense, func() Command { return new(FreeDocument) }},
		KindTakeSeat:          {"seat.take", levelLicense, ByAgent, "", func() Command { return new(TakeSeat) }},
		KindMoveSeats:         {"seat.move", levelLicense, ByAgent, "", func() Command { return new(MoveSeats) }},
		KindLeaveSeats:        {"seat.leave", levelLicense, ByAgent, "", func() Command { return new(LeaveSeats) }},
		KindRenewPass:         {"seat.renew", levelLicense, ByAgent, "", func() Command { return new(RenewPass) }},
		KindLeaseSeats:        {"seat.lease", levelLicense, ByAgent, "", func() Command { return new(LeaseSeats) }},
		KindCancelOccurrence:  {"occurrence.cancel", levelRuns, ByOperator, RoleRunner, func() Command { return new(CancelOccurrence) }},
		KindSpreadOccurrence:  {"occurrence.spread", levelRuns, ByLeader, "", func() Command { return new(SpreadOccurrence) }},
		KindOfferWork:         {"node.work", levelRuns, ByAgent, "", func() Command { return new(OfferWork) }},
		KindSealTaskSecret:    {"secret.seal", levelRuns, ByOperator, RoleScheduler, func() Command { return new(SealTaskSecret) }},
		KindForgetTaskSecret:  {"secret.forget", levelRuns, ByOperator, RoleScheduler, func() Command { return new(ForgetTaskSecret) }},
		KindSetClock:          {"cluster.clock", levelClock, ByLeader, "", func() Command { return new(SetClock) }},
		KindAcknowledge:       {"warning.acknowledge", levelWarning, ByOperator, RoleOperator, func() Command { return new(Acknowledge) }},
		KindMergeSeats:        {"seat.merge", levelSpelling, ByLeader, "", func() Command { return new(MergeSeats) }},
		KindSetAppSecret:      {"app.secret", levelAppSecrets, ByOperator, RoleAdmin, func() Command { return new(SetAppSecret) }},
		KindPutLibrary:        {"library.put", levelLibraries, ByOperator, RoleAdmin, func() Command { return new(PutLibrary) }},
		KindRemoveLibrary:     {"library.remove", levelLibraries, ByOperator, RoleAdmin, func() Command { return new(RemoveLibrary) }},
		KindReportCarrier:     {"library.carrier", levelLibraries, ByAgent, "", func() Command { return new(ReportCarrier) }},
		KindStageFiles:        {"file.stage", levelLibraries, ByAgent, "", func() Command { return new(StageFiles) }},
		KindUnstageFiles:      {"file.unstage", levelLibraries, ByAgent, "", func() Command { return new(UnstageFiles) }},
		KindPublishFiles:      {"file.publish", levelLibraries, ByOperator, RoleAuthor, func() Command { return new(PublishFiles) }},
		KindPublishFound:      {"file.found", levelLibraries, ByAgent, "", func() Command { return new(PublishFound) }},
		KindCleanFiles:        {"library.clean", levelLibraries, ByOperator, RoleAdmin, func() Command { return new(CleanFiles) }},
		KindAddLogLibrary:     {"library.add-logs", levelLogArchive, ByLeader, "", func() Command { return new(AddLogLibrary) }},
		KindSweepFiles:        {"library.sweep", levelLibraries, ByLeader, "", func() Command { return new(SweepFiles) }},
		KindPutWritingTask:    {"task.put-writing", levelLibraries, ByOperator, RoleScheduler, func() Command { return new(PutWritingTask) }},
		KindPublishRun:        {"occurrence.publish", levelLibraries, ByAgent, "", func() Command { return new(PublishRun) }},
		KindPutApplication:    {"application.put", levelApplications, ByOperator, RoleAdmin, func() Command { return new(PutApplication) }},
		KindRemoveApplication: {"application.remove", levelApplications, ByOperator, RoleAdmin, func() Command { return new(RemoveApplication) }},
		KindPutProvider:       {"provider.put", levelSignIn, ByOperator, RoleAdmin, func() Command { return new(PutProvider) }},
		KindRemoveProvider:    {"provider.remove", levelSignIn, ByOperator, RoleAdmin, func() Command { return new(RemoveProvider) }},
		KindSignOutUser:       {"user.sign-out", levelSignIn, ByOperator, RoleViewer, func() Command { return new(SignOutUser) }},
		KindEndPass:           {"user.signed-out", levelSignIn, ByAgent, "", func() Command { return new(EndPass) }},
		KindPutUser:           {"user.put", levelSignIn, ByOperator, RoleAdmin, func() Command { return new(PutUser) }},
		KindRemoveUser:        {"user.remove", levelSignIn, ByOperator, RoleAdmin, func() Command { return new(RemoveUser) }},
		KindChangePassword:    {"user.password", levelOwnPassword, ByAgent, "", func() Command { return new(ChangePassword) }},
		KindCreateUserToken:   {"user-token.create", levelSignIn, ByOperator, RoleAdmin, func() Command { return new(CreateUserToken) }},
		KindRevokeUserToken:   {"user-token.revoke", levelSignIn, ByOperator, RoleAdmin, func() Command { return new(RevokeUserToken) }},
		KindLogOut:            {"user.logged-out", levelSignIn, ByAgent, "", func() Command { return new(LogOut) }},
		KindPutGrant:          {"grant.put", levelSignIn, ByOperator, RoleAdmin, func() Command { return new(PutGrant) }},
		KindRemoveGrant:       {"grant.remove", levelSignIn, ByOperator, RoleAdmin, func() Command { return new(RemoveGrant) }},
		KindRequestRunAt:      {"task.run-at", levelEngines, ByOperator, RoleRunner, func() Command { return new(RequestRunAt) }},
		KindReadLog:           {"node.log", levelEngines, ByOperator, RoleOperator, func() Command { return new(ReadLog) }},
		KindSetEngine:         {"engine.set", levelEngines, ByOperator, RoleOperator, func() Command { return new(SetEngine) }},
		KindMoveSession:       {"session.move", levelEngines, ByOperator, RoleOperator, func() Command { return new(MoveSession) }},
		KindSilenceWarning:    {"warning.silence", levelSilence, ByOperator, RoleOperator, func() Command { return new(SilenceWarning) }},
		KindTestAlarm:         {"warning.test", levelSilence, ByOperator, RoleOperator, func() Command { return new(TestAlarm) }},

		KindPutOneWriterLibrary: {"library.put-writer", levelHomes, ByOperator, RoleAdmin, func() Command { return new(PutOneWriterLibrary) }},
		KindPublishOpen:         {"file.found-open", levelHomes, ByAgent, "", func() Command { return new(PublishOpen) }},
		KindClaimHome:           {"home.claim", levelHomes, ByAgent, "", func() Command { return new(ClaimHome) }},
		KindHandOverHome:        {"home.hand-over", levelHomes, ByAgent, "", func() Command { return new(HandOverHome) }},
		KindReleaseHome:         {"home.release", levelHomes, ByAgent, "", func() Command { return new(ReleaseHome) }},
		KindLoseHomes:           {"home.lose", levelHomes, ByLeader, "", func() Command { return new(LoseHomes) }},

		KindPutExpiringLibrary: {"library.put-expiring", levelHistory, ByOperator, RoleAdmin, func() Command { return new(PutExpiringLibrary) }},
		KindExpireFiles:        {"file.expire", levelHistory, ByLeader, "", func() Command { return new(ExpireFiles) }},

		KindRecordDeployment: {"app.record", levelDeployments, ByAgent, "", func() Command { return new(RecordDeployment) }},
		KindPublishApps:      {"app.publish", LevelRefresh, ByOperator, RoleAuthor, func() Command { return new(PublishApps) }},

		KindExtendLease: {"occurrence.extend", levelLongLeases, ByAgent, "", func() Command { return new(ExtendLease) }},
		KindEndRound:    {"task.end_round", levelRounds, ByLeader, "", func() Command { return new(EndRound) }},

		KindPutReceiver:    {"receiver.put", levelAlerts, ByOperator, RoleAdmin, func() Command { return new(PutReceiver) }},
		KindRemoveReceiver: {"receiver.remove", levelAlerts, ByOperator, RoleAdmin, func() Command { return new(RemoveReceiver) }},
		KindRecordAlerts:   {"alert.record", levelAlerts, ByLeader, "", func() Command { return new(RecordAlerts) }},
		KindRecordDelivery: {"alert.delivery", levelAlerts, ByLeader, "", func() Command { return new(RecordDelivery) }},

		KindStageTransaction:  {"cluster.stage", levelTransactions, ByOperator, RoleAdmin, func() Command { return new(StageTransaction) }},
		KindCommitTransaction: {"cluster.apply", levelTransactions, ByOperator, RoleAdmin, func() Command { return new(CommitTransaction) }},

		KindPutCatalogueEntry:    {"catalogue.put", levelPortal, ByOperator, RoleOperator, func() Command { return new(PutCatalogueEntry) }},
		KindRemoveCatalogueEntry: {"catalogue.remove", levelPortal, ByOperator, RoleOperator, func() Command { return new(RemoveCatalogueEntry) }},
		KindPutSeatGroup:         {"seat.group", levelPortal, ByOperator, RoleLicense, func() Command { return new(PutSeatGroup) }},
		KindSeatMember:           {"seat.member", levelPortal, ByAgent, "", func() Command { return new(SeatMember) }},

		KindPutCertificate:    {"certificate.put", levelCertificates, ByOperator, RoleAdmin, func() Command { return new(PutCertificate) }},
		KindRemoveCertificate: {"certificate.remove", levelCertificates, ByOperator, RoleAdmin, func() Command { return new(RemoveCertificate) }},
		KindRenewCertificate:  {"certificate.renew", levelCertificates, ByOperator, RoleOperator, func() Command { return new(RenewCertificate) }},
		KindRecordOrder:       {"certificate.order", levelCertificates, ByLeader, "", func() Command { return new(RecordOrder) }},

		KindDrainForRestart: {"node.restart", levelRestarts, ByOperator, RoleOperator, func() Command { return new(DrainForRestart) }},
		KindEndRestart:      {"node.restarted", levelRestarts, ByAgent, "", func() Command { return new(EndRestart) }},
		KindRestartAgent:    {"node.restart-agent", levelKeepApps, ByOperator, RoleOperator, func() Command { return new(RestartAgent) }},

		KindRemoveAppGrants:  {"app.remove-grants", LevelLeavers, ByOperator, RoleAuthor, func() Command { return new(RemoveAppGrants) }},
		KindEndConsoleSignIn: {"console.signed-out", LevelLeavers, ByAgent, "", func() Command { return new(EndConsoleSignIn) }},
		KindCloseSession:     {"session.close", LevelLeavers, ByOperator, RoleOperator, func() Command { return new(CloseSession) }},

		KindEndInterruptions: {"node.work-settled", LevelInterruptions, ByAgent, "", func() Command { return new(EndInterruptions) }},
		KindAbandonWork:      {"node.abandon-work", LevelInterruptions, ByOperator, RoleOperator, func() Command { return new(AbandonWork) }},
		KindMarkHome:         {"home.mark", LevelInterruptions, ByAgent, "", func() Command { return new(MarkHome) }},

		KindStageSeats:  {"seat.stage", levelSeatLists, ByOperator, RoleLicense, func() Command { return new(StageSeats) }},
		KindAssignSeats: {"seat.assign-list", levelSeatLists, ByOperator, RoleLicense, func() Command { return new(AssignSeats) }},

		KindReplaceRecoveryKey: {"recovery-key.replace", levelRecoveryKey, ByOperator, RoleAdmin,
			func() Command { return new(ReplaceRecoveryKey) }},
	}
}

// registry caches the result of kinds.
var registry = kinds()

// KindOf returns the kind of a command.
func KindOf(c Command) Kind { return c.kind() }

// String returns the kind's stable name.
func (k Kind) String() string {
	if i, ok := registry[k]; ok {
		return i.name
	}
	return "unknown"
}

// Level returns the feature level that introduced the kind, or zero if the kind is unknown.
func (k Kind) Level() uint32 { return registry[k].level }

// LevelOf returns the feature level that a command requires. This is the level of its kind, or a higher one if the command uses
// fields that were added later.
func LevelOf(c Command) uint32 {
	level := c.kind().Level()
	if with, ok := c.(interface{ level() uint32 }); ok {
		level = max(level, with.level())
	}
	return level
}

// Proposer returns who may propose commands of this kind.
func (k Kind) Proposer() Proposer { return registry[k].by }

// Role returns the role required to propose this kind. It applies only if Proposer returns ByOperator.
func (k Kind) Role() Role { return registry[k].role }

// NodeCommand is a command that an agent proposes about its own node. Sender returns that node's ID. The leader rejects the command
// if it comes from any other node.
type NodeCommand interface{ Sender() string }

// checkName validates the name of a cluster, node, rule, token or similar object. It allows only the characters of DNS names, so
// that names need no escaping in URLs or shells.
func checkName(what, s string) *Error {
	if !peer.ValidName(s) {
		return refuse(CodeInvalid, "%s %q: use 1 to 63 characters of a-z, 0-9, '-' and '.', beginning and ending with a letter or digit", what, clip(s, 64))
	}
	return nil
}

func clip(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return strings.ToValidUTF8(s[:n], "") + "…"
}

func sortedUnique(in []string) []string {
	out := slices.Clone(in)
	slices.Sort(out)
	return slices.Compact(out)
}
