package fsm

// FeatureLevel is the newest feature level that this binary supports. A cluster uses a level only after all of its
// nodes support it.
//
// Levels up to 17 are released and must never change. Any change to what Apply decides, including a default, a limit or
// a text that is stored in a row, must take effect only if the cluster is at level 18, which is not released yet.
// Otherwise old and new nodes diverge during a rolling upgrade.
const FeatureLevel = 18

// StartLevel is the lowest feature level at which an agent serves. Below it, an agent only raises the level, so no code outside this
// package needs to know what the older levels lacked.
const StartLevel = 17

// Each constant is the first feature level that has a feature. laterSpecs lists the levels of settings. A change that only affects
// what agents send to each other has its constant beside that protocol.
const (
	levelRules = 2 // rules, and drains with a state that follows them

	levelAccess = 3 // scoped tokens, rotation of CAs and data keys, sealed settings, and audit rows with addresses and changes

	levelLicense = 4 // licenses and seats

	levelRuns = 5 // canceled runs, triggers, actions other than reloading, task secrets, and rules for running tasks

	levelClock    = 6 // a clock that can be set
	LevelKeys     = 6 // results are remembered by Idempotency-Key; see WithKey
	levelWarning  = 6 // acknowledged warnings
	levelNames    = 6 // arbitrary task names
	levelSpelling = 6 // seats are merged when the spelling of names changes

	levelLibraries = 7 // libraries

	levelApplications = 8 // applications

	levelSignIn  = 9 // sign-in and grants
	levelEngines = 9 // draining of single engines, moving of sessions, and placement of tasks
	levelSilence = 9 // silenced warnings
	levelPortal  = 9 // the catalogue of documents, and seats for members of groups

	levelAlerts       = 10 // receivers of alerts
	levelCertificates = 10 // the doors' certificates
	levelLogArchive   = 10 // archived logs
	levelTransactions = 10 // transactions
	levelHomes        = 10 // files with one writer
	levelRotation     = 10 // replacing the CA revokes join tokens
	LevelRoaming      = 10 // a named seat can follow its session to another address
	levelSchedules    = 10 // changing Task.NotWhile restarts the schedule, and a failed run withdraws an earlier success from all-of triggers

	LevelEngineURLs    = 11 // applications can define engines
	levelAppSecrets    = 11 // secrets of applications
	levelRecoveryKey   = 11 // the recovery key can be replaced
	levelSecretRevoked = 11 // replacing the CA turns off cluster.accept_secret
	levelWholeFolders  = 11 // shop/state and shop/a.csv.bak have the same home as shop, whose engine writes them
	levelDays          = 11 // a setting's duration may be written in days

	LevelAffinity    = 12 // session.affinity
	LevelIntranet    = 12 // private CAs, delayed redirects and the console's host
	LevelPauses      = 12 // people can change the files of a paused home
	levelRestarts    = 12 // planned restarts and former nodes
	levelDeployments = 12 // deployments of apps are recorded, and the files that a rollback needs are kept
	levelHistory     = 12 // deleted files expire, and histories record what a restore to an earlier time needs
	levelOwnPassword = 12 // users can change their own password

	LevelTrees          = 13 // a new modification time is a change of any file, and runs publish their directories
	levelKeepApps       = 13 // restarts of the agent alone
	levelLongLeases     = 13 // a run's lease can be extended
	levelOneWriterTasks = 13 // a task cannot declare files with one writer; before, each of its runs failed
	levelServedData     = 13 // a deployment that serves in place of failed ones gets the data of that time too

	LevelReach           = 14 // a grant for paths records what else it opens
	levelAppsClosed      = 14 // a cluster's first engine for apps is closed until an application claims it
	levelKeepSignIns     = 14 // a wider allow list, or the same sign_in.provider, signs no one out
	levelReplacedEngines = 14 // an engine's drain and weight end when its application drops its URL
	LevelSharedEngines   = 14 // several nodes forward to one server that has no agent
	LevelLocalRoles      = 14 // a local user has an own entry in sign_in.roles, which is removed with the user
	LevelSteadyRuns      = 14 // starts extend leases, a late all-of is recorded, restarts keep own tasks, and any reload can spread

	LevelFailures     = 15 // the failures of tasks are recorded apart from their history
	LevelOwnRoutes    = 15 // each door forwards its users to a shared engine itself
	LevelDirectWrites = 15 // a task can be one more writer in writable libraries
	LevelRefresh      = 15 // an app owns a task that runs its script

	LevelRetries = 16 // tasks have a retry delay, and a call that was never sent can get further attempts
	levelRounds  = 16 // an all-of trigger waits for the runs of its round
	levelOrdered = 16 // a failure is ordered among runs by a revision that snapshots keep
	LevelCauses  = 16 // alerts and silences record the causes of their warnings
	LevelLeavers = 16 // rights end with their user, app or console sign-in; users can be disabled; closing a session is audited

	levelAuditDefaults = 16 // the audit log shows a setting's default before its first change, and after a reset
	LevelInterruptions = 16 // direct programs and apps wait for a node that has their unpublished work
	levelSeatLists     = 16 // a list of users gets seats at once

	LevelRunOnce   = 17 // a program has one attempt by default, and all direct programs of a group wait for its crashed node
	LevelLongNames = 17 // a name that would be too long if it were escaped as usual has a shorter form
	levelOrder     = 17 // an all-of trigger returns to its order after a disturbance, and keeps its successes through an edit
	LevelAnyHost   = 17 // an application can have the host *
	LevelFileSites = 17 // an application's engine can be a library
	LevelHolders   = 17 // join tokens end with their creator, tokens and secrets with their app, and a token's groups with its user's

	levelCodeHash     = 17 // the state's hashes cover a rejection's code, and not its text
	LevelOverlapField = 17 // a run records in a field that it was skipped for an overlap
	levelWarningList  = 17 // a replica reports its warnings as a list, and not in the text of its problem

	LevelWellKnown       = 18 // an application's prefix, and the folder of a library that it serves, can be .well-known
	LevelNegativeSerials = 18 // an engine's certificate can have a negative serial number
)

// FeatureLevel returns the cluster's feature level, or 0 if there is no cluster yet.
func (v View) FeatureLevel() uint32 { return levelIn(v.txn) }
