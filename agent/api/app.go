package api

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"
)

// AppsLibrary is the library whose top-level folders are the apps.
const AppsLibrary = "apps"

// AppKey returns the key by which sessions, seats, rules and the catalog know an app as a document.
func AppKey(app string) string { return appKeyPrefix + app }

// DescribeKey returns what messages call the document with a key: "app" and the app's name, or else "document" and the key.
func DescribeKey(key string) (noun, name string) {
	if app, isApp := strings.CutPrefix(key, appKeyPrefix); isApp {
		return "app", app
	}
	return "document", key
}

const appKeyPrefix = "apps:"

// KeptOutputs is the folder in AppsLibrary that has a folder for each removed app whose script's history was kept.
const KeptOutputs = ".kept-output/"

// App is a folder of the library of apps, and its state on the engines that run it.
type App struct {
	Meta
	Name        string       `json:"name"`
	Document    string       `json:"document,omitempty"` // its name in grants and tasks, such as apps:sales
	URL         string       `json:"url,omitempty"`      // absent if no engine is running, or its application has no host name
	OwnHost     string       `json:"own_host,omitempty"` // the host name that the app has to itself
	OpenTo      *Audience    `json:"open_to,omitempty"`  // absent if no engine is running
	Deployments []Deployment `json:"deployments"`        // newest first; a list has only the newest
	Nodes       []AppNode    `json:"nodes"`
	Missing     []Ref        `json:"missing,omitempty"` // nodes that did not respond

	Refresh *AppRefresh `json:"refresh,omitempty"` // absent if the app has no script
}

// AppRefresh is the state of the script that refreshes an app's data. The time of data is when the script that wrote it began.
type AppRefresh struct {
	Task    string    `json:"task"`
	Served  time.Time `json:"served,omitzero"`   // the time of the oldest data that a node gives to new users; absent if none has any
	Newest  time.Time `json:"newest,omitzero"`   // the time of the latest output
	Running bool      `json:"running"`           // a run is waiting or in progress
	Waiting bool      `json:"waiting,omitempty"` // that run waits for a node, or for its next attempt
	Paused  bool      `json:"paused"`
	Next    time.Time `json:"next,omitzero"` // absent while it is paused

	Last    *FinishedRun `json:"last,omitempty"`    // the latest run that has ended, unless it was skipped
	Warning string       `json:"warning,omitempty"` // why users do not get the latest output, or the latest code has none
}

// FinishedRun is the result of a run.
type FinishedRun struct {
	ID    string    `json:"id"`
	State string    `json:"state"`
	Ended time.Time `json:"ended"`
	Error string    `json:"error,omitempty"`
}

// Deployment is one change of an app's files.
type Deployment struct {
	Revision uint64    `json:"revision"`
	At       time.Time `json:"at"`
	By       string    `json:"by"`
	ByName   string    `json:"by_name,omitempty"` // the name of the token in By, while it exists

	// The fields below are set only if the deployment is recorded, which needs feature level 12.
	Number int       `json:"number,omitempty"`
	Result string    `json:"result,omitempty"` // started or failed; absent if it has not been tried
	Data   time.Time `json:"data,omitzero"`    // the time of the data that a rollback to it can restore; absent if there is none
}

// AppsEngine is a running engine for apps.
type AppsEngine struct {
	Node      Ref      `json:"node"`
	Engine    string   `json:"engine"`
	Isolation string   `json:"isolation"` // for people: the rules that apply and those that are missing, or "off"
	Rules     []string `json:"rules"`     // the isolation rules that apply

	StandardKinds bool `json:"standard_kinds,omitempty"` // it is known to recognize no other apps than those of the built-in kinds
	OwnHosts      bool `json:"own_hosts,omitempty"`      // it can serve an app at a host of its own
	Refreshes     bool `json:"refreshes,omitempty"`      // it can run the scripts of apps

	// Unclaimed names some of the apps in the engine's folder, as text, while the engine is closed and no app has been deployed.
	Unclaimed string `json:"unclaimed,omitempty"`
}

// AppNode is the state of an app on one engine.
type AppNode struct {
	AppsEngine
	Version   string `json:"version,omitempty"` // the version that new users get
	Error     string `json:"error,omitempty"`   // why the newest version cannot be served
	Processes int    `json:"processes"`
	Users     int    `json:"users"`
	Bytes     int64  `json:"bytes"`

	CPUPercent int `json:"cpu_percent,omitempty"` // the average over about 10 seconds; 100 is one core

	Data time.Time `json:"data,omitzero"` // the time of the script's output that new users get

	Running []AppVersion `json:"running,omitempty"` // newest first
}

// AppVersion is a version of an app that has processes on one engine. After a reload or a new secret, it can be listed twice.
type AppVersion struct {
	Version   string    `json:"version"`
	Outdated  bool      `json:"outdated,omitempty"` // these processes get no new users
	Alone     bool      `json:"alone,omitempty"`    // the process must stop before the next one starts, which ends its pages
	Processes int       `json:"processes"`
	Users     int       `json:"users"`
	Started   time.Time `json:"started"` // of the oldest of them

	Data time.Time `json:"data,omitzero"` // the time of the script's output that they have
}

// Apps is the response to GET /v1/apps.
type Apps struct {
	Meta
	Items   []App        `json:"items"` // sorted by name
	Engines []AppsEngine `json:"engines"`
	Without []Ref        `json:"without"`           // nodes on which no engine for apps is running
	Missing []Ref        `json:"missing,omitempty"` // nodes that did not respond
}

// Omitted is like List.Omitted.
func (a Apps) Omitted() []Ref { return a.Missing }

// The states of a Trial.
const (
	TrialWaiting  = "waiting"  // it has not begun, and begins only if it is requested again
	TrialStarting = "starting" // the engine is copying, building or starting the app
	TrialReady    = "ready"
	TrialFailed   = "failed"
	TrialSkipped  = "skipped"
)

// What becomes of the files that an app writes beside its code. See Trial.Folder.
const (
	FolderReadOnly = "read-only" // writing fails
	FolderData     = "data"      // they are kept, because the app has data: true
	FolderScratch  = "scratch"   // they are discarded, because it has data: false
	FolderSetAside = "set-aside" // the app loses them when it stops, and the node keeps them for a week
)

// TrialSpec is the body of POST /v1/apps/{app}/trial. Without an ID, it starts nothing, and the state is TrialFailed or TrialReady
// on the nodes that already know the result.
type TrialSpec struct {
	ID       string `json:"id"`       // chosen by the caller; a request with a known ID starts nothing
	Revision uint64 `json:"revision"` // the deployment to start; the request fails if it is not the newest
}

// Trial is the state of a trial start on one node.
type Trial struct {
	Node    Ref      `json:"node"`
	State   string   `json:"state"`
	Version string   `json:"version,omitempty"`
	Detail  string   `json:"detail,omitempty"` // why it is waiting, has failed or was skipped
	Output  []string `json:"output,omitempty"` // the last lines of the build and the process, unless it is ready without a warning

	Warning string `json:"warning,omitempty"` // the app is ready, but the check of a session has failed or has no result
	Folder  string `json:"folder,omitempty"`  // if the app is ready and runs a program: read-only, data, scratch or set-aside

	OlderPages   int `json:"older_pages,omitempty"`   // if the app is ready: the open pages that remain on outdated processes
	OlderClients int `json:"older_clients,omitempty"` // likewise, the programs that an open event stream keeps there for a while

	// Written lists the node's folders with files that an app without data: true has saved. Only a trial without an ID has it.
	Written []string `json:"written,omitempty"`
}

// Rollback is the body of POST /v1/apps/{app}/rollback.
type Rollback struct {
	Revision uint64 `json:"revision"` // the deployment to undo; the request fails if it is not the newest
}

// RollbackSpec is the longer form of that body, which needs feature level 12.
type RollbackSpec struct {
	Revision uint64 `json:"revision"` // as in Rollback

	To   int  `json:"to,omitempty"`   // the number of the deployment to return to; by default the last other one that has not failed
	Data bool `json:"data,omitempty"` // with To: also restore that deployment's data

	Detach bool `json:"detach,omitempty"` // roll back despite CodeDetachesData
}

// CodeDetachesData (409) refuses to replace an app that has data: true with a version that says nothing about data.
const CodeDetachesData Code = "detaches_data"

// CodeDiscardsOutput (409) refuses a change of files that removes refresh.incremental from an app, or loses the output of such an app.
const CodeDiscardsOutput Code = "discards_output"

// ParamDiscardOutput is the query parameter that makes a change despite CodeDiscardsOutput.
const ParamDiscardOutput = "discard_output"

type discardKey struct{}

// DiscardingOutput returns a context with which ChangeFiles, DeployApp and the rollbacks send ParamDiscardOutput. Agents of earlier
// releases reject that parameter, so use it only after CodeDiscardsOutput.
func DiscardingOutput(ctx context.Context) context.Context {
	return context.WithValue(ctx, discardKey{}, true)
}

// AppRemoval is the body of POST /v1/apps/{app}/remove.
type AppRemoval struct {
	KeepData bool `json:"keep_data,omitempty"` // also keeps its grants and tokens
}

func appPath(name string) string { return "/v1/apps/" + segment(name) }

// Apps lists the apps and their engines.
func (c *Client) Apps(ctx context.Context, opts ...Option) (Apps, error) {
	return c.get[Apps](ctx, "/v1/apps", opts)
}

// App returns one app.
func (c *Client) App(ctx context.Context, name string, opts ...Option) (App, error) {
	return c.get[App](ctx, appPath(name), opts)
}

// AppLog returns the last lines of an app's output on all nodes, oldest first. The option Page sets the number of lines.
func (c *Client) AppLog(ctx context.Context, name string, opts ...Option) (List[DocumentLine], error) {
	return c.get[List[DocumentLine]](ctx, appPath(name)+"/log", opts)
}

// DeployApp makes files the whole content of an app's folder, atomically. Their paths are relative to that folder, and their content
// has been uploaded to AppsLibrary. Published.At is the app's newest deployment, even if nothing has changed. tell may be nil.
func (c *Client) DeployApp(ctx context.Context, name string, files []FileChange, tell func(FileProgress)) (Published, error) {
	return c.DeployAppWith(ctx, name, files, tell)
}

// DeployAppWith is DeployApp with options, such as WithQuestions.
func (c *Client) DeployAppWith(
	ctx context.Context, name string, files []FileChange, tell func(FileProgress), opts ...Option,
) (Published, error) {
	return c.publish(ctx, appPath(name)+"/deploy", FileChanges{files}, tell, opts...)
}

// RollBackApp undoes an app's newest deployment, which must have the given revision. The result is a new deployment. tell may be nil.
func (c *Client) RollBackApp(ctx context.Context, name string, revision uint64, tell func(FileProgress)) (Published, error) {
	return c.RollBackAppTo(ctx, name, RollbackSpec{Revision: revision}, tell)
}

// RollBackAppTo is like RollBackApp, but can return to any recorded deployment, and restore its data.
func (c *Client) RollBackAppTo(ctx context.Context, name string, to RollbackSpec, tell func(FileProgress)) (Published, error) {
	accepted, _ := consentIn(ctx)
	to.Detach = to.Detach || accepted.Has(CodeDetachesData)
	return c.publish(ctx, appPath(name)+"/rollback", to, tell)
}

// RemoveApp deletes an app's files, its data and the grants for exactly that app, but not its secrets. tell may be nil.
func (c *Client) RemoveApp(ctx context.Context, name string, how AppRemoval, tell func(FileProgress)) (Published, error) {
	return c.publish(ctx, appPath(name)+"/remove", how, tell)
}

// SettleDeployment makes sure that later rollbacks skip an app's newest deployment if it has failed. Call it just before DeployApp.
// It has the result recorded or, if the cluster has no record of the app, calls UndoFailedDeployment and returns its result.
func (c *Client) SettleDeployment(ctx context.Context, name string) (undone bool) {
	query, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	switch a, err := c.App(query, name); {
	case err != nil:
	case a.Deployments[0].Number == 0:
		return c.UndoFailedDeployment(ctx, name)
	case a.Deployments[0].Result != "started": // The engines may have tried it since.
		_, _ = c.TryApp(query, name, TrialSpec{Revision: a.Deployments[0].Revision}) // An error must not prevent the deployment.
	}
	return false
}

// UndoFailedDeployment rolls an app back if its newest deployment has failed on every node that can run it, and reports whether it did.
// Call it just before DeployApp, so that a rollback of that deployment restores the files that worked. It ignores errors, because they
// must not prevent a deployment.
func (c *Client) UndoFailedDeployment(ctx context.Context, name string) bool {
	query, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	a, err := c.App(query, name)
	if err != nil || len(a.Deployments) < 2 {
		return false
	}
	revision := a.Deployments[0].Revision
	l, err := c.TryApp(query, name, TrialSpec{Revision: revision})
	trials := slices.DeleteFunc(l.Items, func(t Trial) bool { return t.State == TrialSkipped })
	if err != nil || len(trials) == 0 || slices.ContainsFunc(trials, func(t Trial) bool { return t.State != TrialFailed }) {
		return false
	}
	done, err := c.RollBackApp(ctx, name, revision, nil)
	return err == nil && done.Files > 0
}

// TryApp starts a deployment on every node that runs an engine for apps, and replaces the app's processes where that succeeds. It
// returns immediately. Repeat it with the same spec until no trial is waiting or starting.
func (c *Client) TryApp(ctx context.Context, name string, s TrialSpec) (List[Trial], error) {
	return c.exchange[List[Trial]](ctx, http.MethodPost, appPath(name)+"/trial", s, nil)
}

// AppSecrets lists an app's secrets, sorted by name.
func (c *Client) AppSecrets(ctx context.Context, app string, opts ...Option) (List[Secret], error) {
	return c.get[List[Secret]](ctx, appPath(app)+"/secrets", opts)
}

// PutAppSecret sets an environment variable of an app to at most fsm.MaxSecretBytes. Line breaks need feature level 15.
func (c *Client) PutAppSecret(ctx context.Context, app, name, value string, opts ...Option) (Secret, error) {
	return c.exchange[Secret](ctx, http.MethodPut, appPath(app)+"/secrets/"+segment(name), SecretValue{value}, opts)
}

// RemoveAppSecret deletes one of an app's secrets.
func (c *Client) RemoveAppSecret(ctx context.Context, app, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, appPath(app)+"/secrets/"+segment(name), nil, opts)
	return err
}
