package applications

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// EngineListCommand returns usher engine list.
func EngineListCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list the engines of all nodes",
		Flags: append([]cli.Flag{command.StringFlag("application", "NAME", "only the engines of this application")},
			command.SearchFlags("name, node, health or sessions", "healthy, failing, unhealthy, dead or unknown")...),
		Action: p.Action(command.Exactly(0), engineList),
	}
}

func engineList(c *command.Call) error {
	list := command.WithOption(c.WithSearch(c.API.Engines), api.OfApplication(c.CLI.String("application")))
	l, err := c.ListAll(command.WithOption(list, api.WithDetails()))
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		var missing []string
		for _, e := range l.Items {
			health := e.Condition()
			if state := cmp.Or(notActive(e.NodeState), notActive(e.State)); state != "" {
				health += ", " + state
			}
			node := output.NodeName(e.Node)
			if e.Shared {
				node = "via " + node
			}
			recent := cmp.Or(e.Recent, &api.Responses{Missing: []string{e.Node.Name}})
			rows = append(rows, slices.Concat(
				[]string{e.Name, node, e.Application, health, output.Load(e.Usage), fmt.Sprint(e.Sessions)},
				recentColumns(recent), []string{e.Origin, e.URL, e.Error},
			))
			missing = append(missing, recent.Missing...)
		}
		if len(rows) == 0 {
			o.Line("there is no such engine; add one with usher application add NAME --host HOST --engine URL")
			return
		}
		o.Table([]string{"ENGINE", "NODE", "APPLICATION", "HEALTH", "LOAD", "SESSIONS", "REQUESTS/5M", "FAILED", "P95", "ORIGIN", "URL", "ERROR"}, rows)
		if len(missing) > 0 {
			o.Line("the requests through %s are not counted", strings.Join(slices.Compact(slices.Sorted(slices.Values(missing))), ", "))
		}
	})
}

// recentColumns returns an engine's requests, errors and response time. What is unknown is empty.
func recentColumns(r *api.Responses) []string {
	switch {
	case !r.IsKnown():
		return []string{"", "", ""}
	case r.Requests == 0:
		return []string{"0", "0", ""}
	}
	return []string{fmt.Sprint(r.Requests), fmt.Sprint(r.Errors), r.P95.D().String()}
}

func notActive(s peer.State) string {
	if s == peer.StateActive {
		return ""
	}
	return string(s)
}

// engineURLSpec applies the flags that define engines to s.
func engineURLSpec(c *command.Call, s *api.ApplicationSpec) error {
	for name, to := range map[string]*[]string{"engine": &s.EngineURLs, "node": &s.EngineNodes, "tag": &s.EngineTags} {
		if c.CLI.IsSet(name) { // The list is never nil, because the agent would then keep the stored URLs.
			*to = append([]string{}, strings.FieldsFunc(strings.Join(c.CLI.StringSlice(name), ","), func(r rune) bool { return r == ',' })...)
		}
	}
	if slices.ContainsFunc(s.Engines, func(pattern string) bool { return strings.Contains(pattern, "://") }) {
		return command.Usage("give a URL with --engine", "--engines takes patterns of engine names, not URLs")
	}
	if len(s.EngineURLs) == 0 {
		if c.CLI.IsSet("node") && len(s.EngineNodes) > 0 || c.CLI.IsSet("tag") && len(s.EngineTags) > 0 {
			return command.Usage("add --engine URL", "--node and --tag select the nodes for --engine, but the application has no engine URL")
		}
		s.EngineNodes, s.EngineTags = nil, nil
	}
	return nil
}

// removeEngines applies --remove-engine to a.
func removeEngines(c *command.Call, a *api.Application) error {
	if c.CLI.IsSet("remove-engine") && c.CLI.IsSet("engine") {
		return command.Usage("omit one of them", "--engine replaces all URLs, so it cannot be combined with --remove-engine")
	}
	urls := slices.Clone(a.EngineURLs)
	for _, given := range c.CLI.StringSlice("remove-engine") {
		i := slices.Index(a.EngineNames, given)
		if i < 0 {
			i = slices.IndexFunc(urls, func(url string) bool { return engine.SameURL(url, given) })
		}
		if i < 0 {
			return command.Failed("usher engine list --application "+a.Name+" shows the names and URLs",
				"application %s defines no engine %q", a.Name, given)
		}
		a.EngineURLs = slices.DeleteFunc(a.EngineURLs, func(url string) bool { return url == urls[i] })
	}
	return nil
}

// readAuthorities returns the value of engine.certificate_authorities for a file, or "" if path is empty.
func readAuthorities(path string) (string, error) {
	if path == "" {
		return "", nil
	}
	const next = "give the certificate of the CA that signed the servers' certificates, or their own if they are self-signed"
	file, err := durable.ReadFile(path, 1<<20)
	if err != nil {
		return "", command.Failed(next, "--engine-ca: %w", err)
	}
	value, err := engine.FormatAuthorities(file)
	if err != nil {
		return "", command.Failed(next, "--engine-ca %s: %w", path, err)
	}
	return value, nil
}

// prepareApplication applies --https to spec. It returns the function that waits for the certificates and prints the stored application.
func prepareApplication(c *command.Call, spec *api.ApplicationSpec) (func(*command.Call, api.Application) error, error) {
	https, err := AskHTTPS(c, c.Arg(0), spec)
	if err != nil {
		return nil, err
	}

	return func(c *command.Call, stored api.Application) error {
		a, err := https.Await(stored)
		if err != nil {
			return err
		}
		a.EngineChecks = stored.EngineChecks
		return applicationStored(c, a)
	}, nil
}

// applicationStored prints an application that has just been stored. If it has new engines, it waits for their first probes, and ends
// by saying what works.
func applicationStored(c *command.Call, a api.Application) error {
	if len(a.EngineChecks) == 0 {
		return applicationPrint(c, a)
	}
	serving, err := awaitProbes(c, &a)
	if err != nil {
		return command.ExplainInterrupt(err, "the application is stored", "usher engine list shows its engines")
	}
	// Read it again, because it had no engines when it was stored.
	if now, err := applications(c).Fetch(); err == nil {
		a.EngineIDs = now.EngineIDs
	}
	if err := applicationPrint(c, a); err != nil || c.CLI.String("output") == command.FormatJSON {
		return err
	}
	result, next := servedText(a, applicationStatuses(c)[a.Name], serving)
	return c.Print(a, func(o *output.Printer) {
		o.Line("")
		o.Line("%s", result)
		o.Line("next: %s", next)
	})
}

// probeWait is how long a command waits for engines that accept connections to become healthy.
const probeWait = 10 * time.Second

// awaitProbes waits until each of a's checks is decided, and returns the number of engines that take sessions. It describes the others
// in their checks.
func awaitProbes(c *command.Call, a *api.Application) (serving int, err error) {
	checks, polls := slices.Clone(a.EngineChecks), 0
	list := command.WithOption(command.WithOption(c.API.Engines, api.OfApplication(a.Name)), api.WithDetails())
	err = c.PollUntil(func(*command.Progress) (bool, error) {
		l, err := c.ListAll(list)
		if err != nil {
			return true, fmt.Errorf("application %s is stored, but its engines cannot be listed: %w", a.Name, err)
		}
		decided := true
		polls++
		for i, check := range checks {
			problem, final := engineOutcome(check, l.Items)
			a.EngineChecks[i].Problem, decided = problem, decided && final
		}
		serving = countEngines(*a, func(check api.EngineCheck) bool { return check.Problem == "" })
		return decided || time.Duration(polls)*max(c.Poll, probeWait/200) >= probeWait, nil
	})
	return serving, err
}

// countEngines counts the engines that have a chosen check. A shared engine has one check for each node.
func countEngines(a api.Application, chosen func(api.EngineCheck) bool) int {
	shared, engines := sharedURLs(a.ApplicationSpec), map[string]bool{}
	for _, check := range a.EngineChecks {
		switch {
		case !chosen(check):
		case slices.Contains(shared, check.URL):
			engines[check.URL] = true
		default:
			engines[string(check.Engine)] = true
		}
	}
	return len(engines)
}

func sharedURLs(s api.ApplicationSpec) []string {
	return engine.SharedURLs(&fsm.Application{EngineURLs: s.EngineURLs, EngineNodes: s.EngineNodes, EngineTags: s.EngineTags})
}

// engineOutcome returns why a new engine takes no sessions, or "" if it does. final is false if that may still change in a moment.
func engineOutcome(check api.EngineCheck, all []api.Engine) (problem string, final bool) {
	i := slices.IndexFunc(all, func(e api.Engine) bool { return e.ID == check.Engine || e.Shared && e.Name == check.Engine.Name() })
	if i < 0 {
		return cmp.Or(check.Problem, check.Node.Name+" has not started its engine yet"), check.Problem != ""
	}
	e := all[i]
	what := "the engine on " + e.Node.Name
	if e.Shared {
		what = e.Name
	}
	switch state := cmp.Or(notActive(e.NodeState), notActive(e.State)); {
	case e.Origin == api.OriginFile && !e.Shared:
		if e.Health == peer.Healthy && state == "" {
			return "", true
		}
		return fmt.Sprintf("%s keeps the engine %s from its own configuration, which takes no sessions", e.Node.Name, e.Name), true
	case check.Problem != "":
		return check.Problem, true
	case !engine.SameURL(e.URL, check.URL) || e.Error == engine.NotProbed: // The node may still have the name's previous URL.
		return e.Node.Name + " has not probed its engine yet", false
	case e.Health != peer.Healthy:
		return fmt.Sprintf("%s is not healthy: %s", what, cmp.Or(e.Error, "no report yet")), e.Error != ""
	case state != "":
		return fmt.Sprintf("%s is %s, but its state is %s", what, e.Condition(), state), true
	case e.Shared && !slices.Contains(e.ReachedBy, check.Node):
		return fmt.Sprintf("%s has not passed the probe of %s yet", what, check.Node.Name), false
	}
	return "", true
}

// servedText says what a change of an application's engines has achieved, and what usually comes next.
func servedText(a api.Application, s api.ApplicationStatus, serving int) (result, next string) {
	var problems []string
	for _, check := range a.EngineChecks {
		if check.Problem != "" && !slices.Contains(problems, check.Problem) {
			problems = append(problems, check.Problem)
		}
	}
	result = fmt.Sprintf("%s is served at %s by %d of %s", a.Name, cmp.Or(strings.TrimSuffix(s.URL, "/"), a.Hosts[0]), serving,
		output.Plural(countEngines(a, func(api.EngineCheck) bool { return true }), "engine"))
	switch {
	case serving == 0:
		result = a.Name + " is stored, but no engine serves it yet"
	case a.Maintenance != "":
		result += " once its maintenance ends"
	}
	if len(problems) > 0 {
		return result + "; " + excerpt.List(problems, 5, "; "),
			"an engine gets users as soon as it is healthy and active; watch that with usher engine list --application " + a.Name
	}
	if next = "make sure that the host name points to your doors"; s.Access == "open" {
		next += "; anyone who reaches them can use " + a.Name + " until you set up sign-in (usher provider --help)"
	}
	return result, next
}

// engineURLText describes the engines that an application defines, or returns "".
func engineURLText(s api.ApplicationSpec) string {
	if len(s.EngineURLs) == 0 {
		return ""
	}
	where := slices.Clone(s.EngineNodes)
	for _, tag := range s.EngineTags {
		where = append(where, "nodes with the tag "+tag)
	}
	relation := " on "
	if len(sharedURLs(s)) > 0 {
		relation = " through "
	}
	return strings.Join(s.EngineURLs, ", ") + relation + cmp.Or(strings.Join(where, ", "), "all nodes")
}
