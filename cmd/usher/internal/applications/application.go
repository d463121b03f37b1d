// Package applications implements the commands that define applications, with their engines and certificates.
package applications

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// Command returns usher application.
func Command(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "application", Usage: "serve several web applications, each at its own host names",
		Description: "Hosts and engines that are not assigned to an application belong to the application named default, which uses " +
			"the cluster's settings.",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "add an application with its own host names", ArgsUsage: "NAME",
				Description: "For example:\n  usher application add wiki --host wiki.example.com --engine http://127.0.0.1:3000\n" +
					"  usher application add grafana --host grafana.example --engines 'grafana*' --preset grafana",
				Flags: applicationFlags(), Action: p.Action(command.Exactly(1), applicationAdd),
			},
			{
				Name: "set", Usage: "change an application; omitted flags keep their values", ArgsUsage: "NAME",
				Description: "The hosts, engines and headers that you specify replace the current ones. An empty --maintenance ends " +
					"maintenance mode. An empty --request-header or --answer-header removes all headers of that kind. " +
					"An empty --engine, --node or --tag clears that list.",
				Flags: append(applicationFlags(), command.RepeatedFlag("unset", "KEY", "stop overriding this cluster setting"),
					command.RepeatedFlag("remove-engine", "ENGINE", "remove this engine, given by its name or URL, and keep the others")),
				Action: p.Action(command.Exactly(1), applicationSet),
			},
			{Name: "list", Usage: "list the applications", Action: p.Action(command.Exactly(0), applicationList)},
			{
				Name: "show", Usage: "show one application, or the user name that its engines receive", ArgsUsage: "NAME",
				Description: "For example:\n  usher application show grafana --user ada@corp.example",
				Flags: []cli.Flag{command.StringFlag("user", "USER",
					"show the name that engines receive for this user; also works for the application named default")},
				Action: p.Action(command.Exactly(1), applicationShow),
			},
			{
				Name: "remove", Usage: "remove an application", ArgsUsage: "NAME",
				Description: "The application's hosts and engines return to the application named default. Its users get new " +
					"sessions, and its grants are removed. Engines that would become accessible to more users stay closed: see " +
					"the setting engine.closed.",
				Flags: []cli.Flag{command.YesFlag()}, Action: p.Action(command.Exactly(1), applicationRemove),
			},
		},
	}
}

func applicationFlags() []cli.Flag {
	return append(HTTPSFlags(),
		command.RepeatedFlag("host", "HOST", "host name that users visit, such as app.example.com, *.example.com for all subdomains, "+
			"or '*' for every name and address that nothing else has"),
		command.StringFlag("prefix", "PATH", "serve only this path of the hosts, such as /wiki/; other paths belong to other applications"),
		command.RepeatedFlag("engine", "URL", "an engine on each selected node, such as http://127.0.0.1:3000, a server without an "+
			"agent, such as https://10.0.0.8, or a library's files, as in library:NAME or library:NAME/FOLDER"),
		command.StringFlag("engine-ca", "FILE", "trust only these CA or server certificates for the HTTPS URLs of --engine"),
		command.RepeatedFlag("engine-tls-name", "[ENGINE=]HOST", "expect this name in their certificates, instead of the URL's host"),
		command.RepeatedFlag("node", "NAME", "select this node for --engine; by default all nodes, also those that join later"),
		command.RepeatedFlag("tag", "TAG", "select the nodes with this tag for --engine"),
		command.BoolFlag("force", "store --engine even if no node can reach it yet"),
		command.RepeatedFlag("engines", "PATTERN", "names of engines in the nodes' own configuration, with the wildcards * and ?"),
		command.StringFlag("preset", "PRODUCT", "apply the recommended settings for a product: "+presetNames()),
		command.StringFlag("identity", "PRODUCT", "pass the user's name to engines in the header that this product reads: "+
			strings.Join(identities(), ", ")),
		command.RepeatedFlag("identity-header", "NAME", "with --identity headers: header that holds the user's name"),
		command.StringFlag("identity-name", "TEMPLATE", "user name to send to engines, built from {user}, {domain} and {name}"),
		command.RepeatedFlag("identity-domain", "DOMAIN=NAME", "value of {domain} for users of a domain, such as corp.example=CORP"),
		command.RepeatedFlag("setting", "KEY=VALUE", "override a cluster setting for this application"),
		command.RepeatedFlag("request-header", "'NAME: VALUE'",
			"set this header in requests to engines, replacing the client's; without VALUE, remove it"),
		command.RepeatedFlag("answer-header", "'NAME: VALUE'",
			"set this header in responses to users, replacing the engine's; without VALUE, remove it"),
		command.StringFlag("maintenance", "TEXT",
			"show this maintenance message instead of the application; the first line is the heading"),
		command.StringFlag("title", "TEXT", "name of the application on usher's own pages"),
		command.StringFlag("logo", "FILE", "logo on usher's own pages: PNG, JPEG or SVG, at most 32 KiB"),
		command.StringFlag("colour", "RRGGBB", "color of usher's own pages, such as 1a6b8c"),
		command.StringFlag("notice", "TEXT", "message on usher's own pages, such as a support contact"),
		command.BoolFlag("seats", "the application's sessions use license seats"),
		command.YesFlag(),
	)
}

// applicationSpec updates s with the flags that are set on the command line.
func applicationSpec(c *command.Call, s *api.ApplicationSpec) error {
	before := *s
	before.Hosts = slices.Clone(s.Hosts)
	given := func(name string) []string {
		return slices.DeleteFunc(c.CLI.StringSlice(name), func(v string) bool { return v == "" })
	}
	for name, to := range map[string]*[]string{"host": &s.Hosts, "engines": &s.Engines} {
		if c.CLI.IsSet(name) {
			*to = given(name)
		}
	}
	if c.CLI.IsSet("prefix") {
		path := strings.Trim(c.CLI.String("prefix"), "/")
		for i, host := range s.Hosts {
			if s.Hosts[i], _, _ = strings.Cut(host, "/"); path != "" {
				s.Hosts[i] += "/" + path + "/"
			}
		}
	}
	for name, to := range map[string]*map[string]string{"request-header": &s.RequestHeaders, "answer-header": &s.AnswerHeaders} {
		if !c.CLI.IsSet(name) {
			continue
		}
		*to = map[string]string{}
		for _, text := range given(name) {
			header, value, ok := strings.Cut(text, ":")
			if !ok {
				return command.Usage("write it like 'X-Tenant: sales', or 'X-Tenant:' to remove the header",
					"--%s %q has no colon", name, text)
			}
			(*to)[strings.TrimSpace(header)] = strings.TrimSpace(value)
		}
	}
	if c.CLI.IsSet("maintenance") {
		s.Maintenance = c.CLI.String("maintenance")
	}
	if c.CLI.IsSet("seats") {
		s.Seats = c.CLI.Bool("seats")
	}
	if err := engineURLSpec(c, s); err != nil {
		return err
	}
	if err := applicationSettings(c, s); err != nil {
		return err
	}
	presets.Move(before, s, c.CLI.String("preset"))
	return nil
}

func applicationSettings(c *command.Call, s *api.ApplicationSpec) error {
	settings := maps.Clone(s.Settings)
	if settings == nil {
		settings = map[string]string{}
	}
	if name := c.CLI.String("preset"); name != "" {
		preset, ok := presets.All()[name]
		if !ok {
			return command.Usage("use one of: "+presetNames(), "there is no preset %q", name)
		}
		maps.Copy(settings, preset)
	}
	if c.CLI.IsSet("engine-ca") {
		authorities, err := readAuthorities(c.CLI.String("engine-ca"))
		if err != nil {
			return err
		}
		settings[string(fsm.EngineCertificateAuthorities)] = authorities
	}
	if c.CLI.IsSet("logo") {
		logo, err := c.ReadLogo(c.CLI.String("logo"))
		if err != nil {
			return err
		}
		settings[branding.Logo] = logo
	}
	for name, key := range map[string]string{
		"identity": "engine.identity", "identity-name": "engine.identity_name", "title": branding.Title, "colour": branding.Colour,
		"notice": branding.Notice,
	} {
		if c.CLI.IsSet(name) {
			settings[key] = c.CLI.String(name)
		}
	}
	for name, key := range map[string]string{
		"identity-header": "engine.identity_headers", "identity-domain": "engine.identity_domains",
		"engine-tls-name": string(fsm.EngineCertificateNames),
	} {
		if c.CLI.IsSet(name) {
			settings[key] = strings.Join(c.CLI.StringSlice(name), ",")
		}
	}
	for _, text := range c.CLI.StringSlice("setting") {
		key, value, ok := strings.Cut(text, "=")
		if !ok {
			return command.Usage("write it like session.idle_timeout=1h", "--setting %q has no =", text)
		}
		settings[key] = value
	}
	for _, key := range c.CLI.StringSlice("unset") {
		if _, ok := settings[key]; !ok {
			return command.Failed("usher application show "+c.Arg(0)+" lists its settings",
				"application %s does not override the setting %q", c.Arg(0), key)
		}
		delete(settings, key)
	}
	s.Settings = settings
	return nil
}

func applicationAdd(c *command.Call) error {
	var spec api.ApplicationSpec
	if err := applicationSpec(c, &spec); err != nil {
		return err
	}
	name := c.Arg(0)
	if len(spec.Hosts) == 0 || len(spec.Engines)+len(spec.EngineURLs) == 0 {
		return command.Usage(fmt.Sprintf("usher application add %s --host %[1]s.example.com --engine http://127.0.0.1:3000", name),
			"an application needs --host, and --engine or --engines")
	}

	show, err := prepareApplication(c, &spec)
	if err != nil {
		return err
	}
	a, err := applications(c).Add(name, spec)
	if err != nil {
		return err
	}

	if err := show(c, a); err != nil {
		return err
	}
	return PrintAudience(c, name, "", "")
}

func applications(c *command.Call) command.Resource[api.Application, api.ApplicationSpec] {
	return command.NewResource(c, "application", c.API.Application, c.API.PutApplication, c.API.RemoveApplication, applicationPrint)
}

func applicationSet(c *command.Call) error {
	a, err := applications(c).Fetch()
	if err != nil {
		return err
	}
	if err := removeEngines(c, &a); err != nil {
		return err
	}
	if err := applicationSpec(c, &a.ApplicationSpec); err != nil {
		return err
	}

	show, err := prepareApplication(c, &a.ApplicationSpec)
	if err != nil {
		return err
	}
	all := command.NewResource(c, "application", c.API.Application, c.API.PutApplication, c.API.RemoveApplication, show)
	return all.Set(a.Name, a.Etag, a.ApplicationSpec, func(*command.Call, *api.ApplicationSpec) error { return nil })
}

func applicationList(c *command.Call) error {
	statuses := applicationStatuses(c)
	row := func(a api.Application, hosts, engines string) []string {
		return []string{a.Name, hosts, engines, applicationState(a, statuses), output.Audience(statuses[a.Name].OpenTo)}
	}

	var fallback [][]string
	if !statuses[fsm.DefaultApplication].Unused {
		fallback = append(fallback, row(api.Application{Name: fsm.DefaultApplication}, "all others", "all others"))
	}
	return c.PrintList(c.API.Applications, []string{"APPLICATION", "HOSTS", "ENGINES", "STATE", "ACCESS"},
		func(a api.Application) []string {
			return row(a, strings.Join(a.Hosts, ", "), strings.Join(a.Engines, ", "))
		}, fallback...)
}

// applicationStatuses returns the status of each application for output that people read. It is empty if the request fails,
// and with --output json.
func applicationStatuses(c *command.Call) map[string]api.ApplicationStatus {
	out := map[string]api.ApplicationStatus{}
	if c.CLI.String("output") != command.FormatJSON {
		l, _ := c.Invoke(c.API.ApplicationAccess)
		for _, s := range l.Items {
			out[s.Name] = s
		}
	}
	return out
}

func applicationState(a api.Application, statuses map[string]api.ApplicationStatus) string {
	s, isKnown := statuses[a.Name]
	selectsNone := len(a.EngineIDs) == 0 && a.Name != fsm.DefaultApplication

	switch {
	case a.Maintenance != "":
		return "maintenance"
	case selectsNone, isKnown && s.Engines == 0:
		return "no engine"
	case s.Failing > 0:
		return fmt.Sprintf("%d of %d failing", s.Failing, s.Engines)
	case s.Healthy == 0 && s.Busy > 0:
		return api.ConditionBusy
	case isKnown && s.Healthy == 0:
		return "no healthy engine"
	}
	return "available"
}

// identities returns the products whose identity header usher can send.
func identities() []string {
	spec, _ := fsm.SchemaOf("engine.identity")
	return spec.Values
}

func applicationShow(c *command.Call) error {
	if c.CLI.IsSet("user") {
		return applicationUser(c)
	}
	return applications(c).Show()
}

// applicationUser prints the name that the application's engines would receive for a user.
func applicationUser(c *command.Call) error {
	u, err := c.Request(func(ctx context.Context) (api.AssertedUser, error) {
		return c.API.AssertedUser(ctx, c.Arg(0), c.CLI.String("user"))
	})
	if err != nil {
		return err
	}
	return c.PrintState(u, u.Meta, func(o *output.Printer) {
		name := u.Name
		if name == "" {
			name = "none: " + u.Problem
		}
		o.Facts("application", u.Application, "user", u.User, "name at engines", name, "told by", strings.Join(u.Headers, ", "))
	})
}

func applicationPrint(c *command.Call, a api.Application) error {
	return c.PrintState(a, a.Meta, func(o *output.Printer) {
		var names []string
		for _, e := range a.EngineIDs {
			names = append(names, e.Name())
		}
		slices.Sort(names)
		found := "no engine matches; usher engine list shows all engines"
		if len(names) > 0 {
			found = output.Plural(len(names), "engine") + " in the cluster"
		}
		names = slices.Compact(names)
		if len(names) > 0 && !slices.Equal(names, a.Engines) { // Patterns do not tell the names.
			found += ", named " + strings.Join(names, ", ")
		}
		o.Facts(
			"application", a.Name,
			"state", applicationState(a, applicationStatuses(c)),
			"text", output.OneLine(a.Maintenance),
			"hosts", strings.Join(a.Hosts, ", "),
			"engines", strings.Join(a.Engines, ", ")+" ("+found+")",
			"engine URLs", engineURLText(a.ApplicationSpec),
			"license seats", output.YesNo(a.Seats),
			"to engines", headersText(a.RequestHeaders),
			"to users", headersText(a.AnswerHeaders),
			"changed", c.RelativeTime(a.At)+" by "+a.By,
		)
		o.Warnings(a.HostProblems)
		if len(a.Settings) > 0 {
			o.Line("")
			var rows [][]string
			for _, key := range slices.Sorted(maps.Keys(a.Settings)) {
				value := output.SettingText(a.Settings[key])
				if key == string(fsm.EngineCertificateAuthorities) && value != "" {
					value = output.Plural(strings.Count(value, ",")+1, "certificate")
				}
				rows = append(rows, []string{key, value + overridden(a.Settings, key)})
			}
			o.Table([]string{"SETTING", "VALUE"}, rows)
		}
	})
}

// overridden returns a remark if another of an application's settings overrides the one with the given key, and otherwise "".
func overridden(settings map[string]string, key string) string {
	if key != "session.scope" || settings[key] == "document" || settings["placement.strategy"] != "loaded-document" ||
		presets.IsSense(settings["engine.driver"], settings["door.document_patterns"]) {
		return ""
	}
	return " (but loaded-document makes it document)"
}

func headersText(headers map[string]string) string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		if headers[name] == "" {
			out = append(out, "no "+name)
			continue
		}
		out = append(out, name+": "+headers[name])
	}
	return strings.Join(out, ", ")
}

func applicationRemove(c *command.Call) error {
	all := applications(c)
	a, err := all.Fetch()
	if err != nil {
		return err
	}

	// The removal itself reports any error.
	_ = c.Do(func(ctx context.Context) error { return c.API.RemoveApplication(ctx, a.Name, api.Preview()) })
	c.AnnounceEnding(api.SessionFilter{Application: a.Name}, len(a.EngineURLs) == 0)
	question := fmt.Sprintf("remove application %s and return %s and its %s to the default application (protected engines stay closed)",
		a.Name, strings.Join(a.Hosts, ", "), output.Plural(len(a.EngineIDs), "engine"))
	if len(a.EngineURLs) > 0 {
		question = fmt.Sprintf("remove application %s and the engines that it defines, and return %s and any other engines to the "+
			"default application (protected engines stay closed)", a.Name, strings.Join(a.Hosts, ", "))
	}
	if err := c.Confirm("%s", question); err != nil {
		return err
	}
	if err := all.Delete(a.Name, a.Etag, a); err != nil {
		return err
	}
	// An error is ignored: the removal has already succeeded, and usher status shows the warning too.
	warnings, _ := c.ListAll(c.API.Warnings)
	for _, w := range warnings.Items {
		if w.Code == api.WarnEnginesClosed {
			fmt.Fprintln(c.Stderr, "warning: "+output.Printable(w.String()))
		}
	}
	return nil
}

func presetNames() string { return strings.Join(presets.Names(), ", ") }

// PrintAudience says who can open a document or a path of an application, or the application if both are empty. It prints nothing with
// --output json.
func PrintAudience(c *command.Call, application, document, path string) error {
	if c.CLI.String("output") == command.FormatJSON {
		return nil
	}
	what := "application " + application
	if document == "*" {
		document = "" // Most applications have no documents, and their pages open with any grant.
	} else if document != "" && application == fsm.AppsEngine {
		what = "app " + document
	} else if document+path != "" {
		what = document + path + " in " + what
	}
	a, err := c.Request(func(ctx context.Context) (api.Audience, error) {
		return c.API.Audience(ctx, application, document, path)
	})
	if err == nil {
		return c.Print(a, func(o *output.Printer) { o.Line("who can open %s: %s", what, output.Audience(&a)) })
	}
	c.Warn("cannot tell who can open %s now (%v); check with usher route explain", what, err)
	return nil
}
