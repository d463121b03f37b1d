package apps

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	engine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/cmd/usher/internal/applications"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/files"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

const (
	// waitLimit is how long a trial may fail to begin. One that has begun is limited by the engine's timeouts for builds and starts.
	waitLimit = 2 * time.Minute
	// engineWait is how long the first deployment waits for an engine, which may have been started just before.
	engineWait = 15 * time.Second

	application = fsm.AppsEngine // also the name of its engines and its preset
)

func deploy(c *command.Call) error {
	dir := c.Arg(0)
	name, err := checkDir(dir, c.CLI.String("name"))
	if err != nil {
		return err
	}

	if c.CLI.IsSet("host") {
		err = setUp(c, c.CLI.String("host"))
	} else if c.CLI.IsSet("https") || !c.CLI.IsSet("own-host") && (c.CLI.IsSet("accept-terms") || c.CLI.IsSet("private-ca")) {
		err = command.Usage("add --host HOST, or run usher application set "+application+" --https", "--https needs --host")
	}
	if err != nil {
		return err
	}

	l, err := checkEngines(c)
	var certificate *applications.Certificates
	if err == nil && c.CLI.IsSet("own-host") {
		certificate, err = prepareOwnHost(c, l, name)
	}
	if err != nil {
		return err
	}

	done, err := files.DeployDir(c, dir, name, func(files, dirs []string) (engine.Record, error) {
		return describe(c, dir, files, dirs, l.Engines)
	})
	if command.IsCode(err, api.CodeNotFound) {
		return command.Failed("an administrator adds --host HOST, the name at which users will open all apps",
			"the cluster's first app needs --host (%s)", c.Explain(err).Error())
	} else if err != nil {
		return err
	}
	if done.Warning != "" {
		warn(c, done.Warning)
	}
	if done.Files == 0 {
		fmt.Fprintf(c.Stderr, "%s already has these files\n", name)
	}

	if engine.OpenPagesKeepData(os.DirFS(dir)) {
		fmt.Fprintln(c.Stderr, "note: open pages keep their data after a run; if the app rereads its files, add live: true to refresh")
	}

	try := func() error {
		remedy := "correct it and deploy again, or run usher app rollback " + output.ShellQuote(name)
		if done.Run != "" && done.Files == 0 { // A rollback would undo a deployment that has worked.
			remedy = "correct the script or its source, and deploy again"
		}
		if done.Run != "" {
			if err := awaitScript(c, name, done, remedy); err != nil {
				return err
			}
		}
		return start(c, name, done.At, remedy)
	}
	if c.CLI.IsSet("own-host") {
		return startAtOwnHost(c, name, certificate, try)
	}
	if !slices.ContainsFunc(l.Items, func(a api.App) bool { return a.Name == name }) {
		fmt.Fprintln(c.Stderr, "note: if the app's links begin with a slash, it needs --own-host HOST")
	}
	return try()
}

// checkDir returns the name of the app in dir, after the checks that need no cluster.
func checkDir(dir, name string) (string, error) {
	whole, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if info, err := os.Stat(dir); err != nil {
		return "", files.Unreadable(err)
	} else if !info.IsDir() {
		return "", command.Usage("specify the directory that contains it", "%s is not a directory", dir)
	}
	name = norm.NFC.String(cmp.Or(name, filepath.Base(whole)))
	if err := engine.CheckName(name); err != nil {
		return "", command.Usage("choose a name with --name", "%w", err)
	}
	err = engine.CheckSettings(os.DirFS(dir))
	if err == nil {
		_, err = run.RefreshOf(name, engine.RefreshIn(os.DirFS(dir)))
	}
	if err != nil {
		return "", command.Failed("correct the file; nothing was uploaded", "%s: %w", dir, err)
	}
	return name, nil
}

// setUp creates the application and the library of the apps, unless they exist.
func setUp(c *command.Call, host string) error {
	a, err := c.InvokeWith(c.API.Application, application)
	spec, only := a.ApplicationSpec, api.IfMatch(a.Etag)
	switch {
	case command.IsCode(err, api.CodeNotFound):
		spec, only = api.ApplicationSpec{
			Hosts: []string{host}, Engines: []string{application}, Settings: presets.All()[application],
		}, api.IfAbsent()
		presets.Move(api.ApplicationSpec{}, &spec, application)
	case err != nil:
		return command.WithNextStep(err, api.CodeDenied, "omit --host, which only an administrator needs, for the first app")
	case !slices.Contains(a.Hosts, strings.ToLower(host)):
		return command.Failed("omit --host, or change it with usher application set "+application+" --host HOST",
			"the apps are already served at %s", strings.Join(a.Hosts, ", "))
	}
	if a.Name == "" {
		if err := CheckUnclaimed(c); err != nil {
			return err
		}
	}
	https, err := applications.AskHTTPS(c, application, &spec)
	if err != nil {
		return err
	}
	if a.Name == "" || c.CLI.IsSet("https") {
		a, err = c.Request(func(ctx context.Context) (api.Application, error) {
			return c.API.PutApplication(ctx, application, spec, only)
		})
		if err != nil {
			return err
		}
	}
	_, err = c.Request(func(ctx context.Context) (api.Library, error) {
		return c.API.PutLibrary(ctx, api.AppsLibrary, api.LibrarySpec{}, api.IfAbsent())
	})
	if err != nil && !command.IsCode(err, api.CodePrecondition) {
		return err
	}
	a, err = https.Await(a)
	for _, problem := range a.HostProblems {
		fmt.Fprintln(c.Stderr, "warning: "+output.Printable(problem))
	}
	return err
}

// CheckUnclaimed fails if the folder of a closed engine holds apps. The new application would publish them without their earlier grants.
func CheckUnclaimed(c *command.Call) error {
	l, err := awaitEngines(c)
	for _, e := range l.Engines {
		if e.Unclaimed != "" {
			return command.Failed("empty the folder for apps there, including its .usher, and deploy each app again; nothing was changed",
				"the folder for apps on %s holds apps that this cluster has not deployed, and they would be published: %s",
				output.NodeName(e.Node), e.Unclaimed)
		}
	}
	return err
}

// awaitEngines lists the apps. Before the first deployment, it waits briefly for an engine.
func awaitEngines(c *command.Call) (l api.Apps, _ error) {
	first, began := c.CLI.IsSet("host"), c.Now()
	err := c.PollUntil(func(*command.Progress) (_ bool, err error) {
		l, err = c.Invoke(c.API.Apps)
		return len(l.Engines) > 0 || !first || c.Now().Sub(began) >= engineWait, err
	})
	return l, err
}

// checkEngines lists the apps, and fails if no node could start one. It also names the nodes that cannot.
func checkEngines(c *command.Call) (api.Apps, error) {
	l, err := awaitEngines(c)
	switch {
	case err != nil:
		return l, err
	case len(l.Engines) == 0:
		next := "choose the nodes for apps, and " + enableAdvice + "; after an upgrade, restart usher-apps"
		if areDevAgents(l.Without) {
			next = devAdvice
		}
		return l, command.Failed(next,
			"no engine for apps is running on %s, so nothing was uploaded", output.NodeNames(slices.Concat(l.Without, l.Missing), ", "))
	case len(l.Without) > 0:
		fmt.Fprintln(c.Stderr, output.Printable(withoutEngine(l)))
	}
	return l, nil
}

// result is the JSON output of deploy and rollback.
type result struct {
	App      string        `json:"app"`
	Revision uint64        `json:"revision"`
	Started  bool          `json:"started"`
	URL      string        `json:"url,omitempty"`
	OpenTo   *api.Audience `json:"open_to,omitempty"`
	Nodes    []api.Trial   `json:"nodes"`

	Refresh *api.AppRefresh `json:"refresh,omitempty"`
}

// start starts a deployment on every node, and prints the result. remedy is the advice if the app fails.
func start(c *command.Call, name string, revision uint64, remedy string) error {
	trials, err := awaitTrials(c, name, api.TrialSpec{ID: rand.Text(), Revision: revision})
	if err != nil {
		return command.ExplainInterrupt(err, "the files are deployed, and the app continues to start",
			"usher app log "+output.ShellQuote(name))
	}
	a, err := c.InvokeWith(c.API.App, name)
	if err != nil {
		return err
	}
	ready, failed := nodesIn(trials, api.TrialReady), nodesIn(trials, api.TrialFailed, api.TrialWaiting)
	out := result{App: name, Revision: revision, Started: ready != "" && failed == "", URL: a.URL, OpenTo: a.OpenTo, Nodes: trials}
	out.Refresh = a.Refresh
	if err := c.Print(out, func(o *output.Printer) { printResult(o, out) }); err != nil {
		return err
	}
	if out.Started {
		printFolders(c, out)
		printAudience(c, a)
		printOlderPages(c, out)
		printOlderClients(c, out)
		return nil
	}
	next := remedy + "; usher app log " + output.ShellQuote(name) + " shows more"
	if nodesIn(trials, api.TrialFailed) == "" {
		next = "usher app list shows the nodes that run apps"
	}
	return command.Failed(next, "%s is deployed, but did not start on %s", name, cmp.Or(failed, "any node"))
}

// printFolders says what becomes of the files that an app writes beside its code. Nodes rarely differ in that.
func printFolders(c *command.Call, r result) {
	texts := map[string]string{
		api.FolderReadOnly: "the app's folder is read-only; to keep files that it writes there, add data: true to usher-app.yaml",
		api.FolderData:     "data: true keeps the files that the app writes",
		api.FolderScratch:  "data: false discards the files that the app writes when it stops",
		api.FolderSetAside: "the app loses the files that it writes when it stops; to keep them, add data: true to usher-app.yaml",
	}

	for _, t := range r.Nodes {
		if text := texts[t.Folder]; text != "" && c.CLI.String("output") != command.FormatJSON {
			fmt.Fprintln(c.Stderr, text)
		}
		delete(texts, t.Folder)
	}
}

// printAudience says who can open an app. It uses standard error, because scripts take the last line of the output for the address.
func printAudience(c *command.Call, a api.App) {
	if a.OpenTo == nil || c.CLI.String("output") == command.FormatJSON {
		return
	}
	text := "who can open " + a.Name + ": " + output.Audience(a.OpenTo)
	if owner, _, named := strings.Cut(a.Document, ":"); named && len(a.OpenTo.To) == 0 {
		flag := "--app "
		if owner != application {
			flag = "--application " + owner + " --document "
		}
		text += "; an administrator admits users with usher grant add " + flag + output.ShellQuote(a.Name) + " --to group:NAME"
	}
	fmt.Fprintln(c.Stderr, output.Printable(text))
}

// printOlderPages says how many pages have not got the new version, if there are any.
func printOlderPages(c *command.Call, r result) {
	pages := 0
	for _, t := range r.Nodes {
		pages += t.OlderPages
	}
	if pages == 0 || c.CLI.String("output") == command.FormatJSON {
		return
	}

	fmt.Fprintf(c.Stderr, "still on older versions until reloaded: %s; usher app show %s lists these versions\n",
		output.Plural(pages, "open page"), output.ShellQuote(r.App))
}

// printOlderClients says how many connected programs have not got the new version, if there are any.
func printOlderClients(c *command.Call, r result) {
	clients := 0
	for _, t := range r.Nodes {
		clients += t.OlderClients
	}
	if clients == 0 || c.CLI.String("output") == command.FormatJSON {
		return
	}

	fmt.Fprintf(c.Stderr, "still on older versions for up to 5 minutes: %s\n", output.Plural(clients, "connected program"))
}

// awaitTrials polls until each node has a result, or has been waiting for too long.
func awaitTrials(c *command.Call, name string, spec api.TrialSpec) (trials []api.Trial, _ error) {
	began, begun := c.Now(), map[api.Ref]bool{}
	err := c.PollUntil(func(g *command.Progress) (bool, error) {
		l, err := c.Request(func(ctx context.Context) (api.List[api.Trial], error) { return c.API.TryApp(ctx, name, spec) })
		if err != nil {
			return false, err
		}
		// An engine that stops is no longer listed. If it has begun its trial, the app may be the cause, so that is no success.
		for _, was := range trials {
			begun[was.Node] = begun[was.Node] || was.State != api.TrialWaiting && was.State != api.TrialSkipped
			if !slices.ContainsFunc(l.Items, func(t api.Trial) bool { return t.Node == was.Node }) {
				state := map[bool]string{true: api.TrialWaiting, false: api.TrialSkipped}[begun[was.Node]]
				l.Items = append(l.Items, api.Trial{Node: was.Node, State: state, Detail: "the engine has stopped"})
			}
		}
		trials = l.Items
		for _, t := range trials {
			if t.State == api.TrialStarting {
				g.Show("starting on %s%s", nodesIn(trials, t.State), lastLine(t))
				began = c.Now()
				return false, nil
			}
		}
		i := slices.IndexFunc(trials, func(t api.Trial) bool { return t.State == api.TrialWaiting })
		if i >= 0 {
			g.Show("waiting for %s: %s", nodesIn(trials, api.TrialWaiting), trials[i].Detail)
		}
		return i < 0 || c.Now().Sub(began) >= waitLimit, nil
	})
	return trials, err
}

func lastLine(t api.Trial) string {
	if len(t.Output) == 0 {
		return ""
	}
	return fmt.Sprintf(": %.60s", t.Output[len(t.Output)-1])
}

func nodesIn(trials []api.Trial, states ...string) string {
	var nodes []api.Ref
	for _, t := range trials {
		if slices.Contains(states, t.State) {
			nodes = append(nodes, t.Node)
		}
	}
	return output.NodeNames(nodes, ", ")
}

func printResult(o *output.Printer, r result) {
	shown := map[string]bool{} // Most failures are the same on all nodes, so print the output once for each reason.
	for _, t := range r.Nodes {
		missing := whatIsMissing(t)
		started := "version " + t.Version + " has started"
		if missing != "" && t.Warning != "" {
			started += ", but " + missing
		}
		o.Line("%s: %s", output.NodeName(t.Node), map[string]string{
			api.TrialReady: started, api.TrialFailed: "failed: " + cmp.Or(missing, t.Detail),
			api.TrialSkipped: "not tested: " + t.Detail, api.TrialWaiting: "not started: " + t.Detail,
		}[t.State])
		if t.State == api.TrialReady && t.Detail != "" {
			o.Line("  %s", t.Detail)
		}
		if why := t.Detail + t.Warning + missing; (t.State == api.TrialFailed || t.Warning != "") && !shown[why] {
			shown[why] = true
			if t.Warning != "" {
				o.Line("warning: %s", t.Warning)
			}
			for _, line := range t.Output {
				o.Line("  %s", line)
			}
		}
	}
	if r.Started && r.Refresh != nil {
		o.Line("next refresh: %s, by task %s", nextRefresh(r.Refresh), r.Refresh.Task)
	}
	if r.Started {
		o.Line("%s", cmp.Or(r.URL, "to give the apps an address, deploy again with --host HOST"))
	}
}
