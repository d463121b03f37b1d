package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/fsm"
)

func (p *program) applicationCommand() *cli.Command {
	return &cli.Command{
		Name: "application", Usage: "serve several web applications, each at its own host names",
		Description: "Hosts and engines that are not assigned to an application belong to the application named default, which uses " +
			"the cluster's settings.",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "add an application with its own host names", ArgsUsage: "NAME",
				Description: "For example:\n  usher application add grafana --host grafana.example --engines 'grafana*' --preset grafana",
				Flags:       applicationFlags(), Action: p.action(exactly(1), (*call).applicationAdd),
			},
			{
				Name: "set", Usage: "change an application; omitted flags keep their values", ArgsUsage: "NAME",
				Description: "The hosts, engines and headers that you specify replace the current ones. An empty --maintenance ends " +
					"maintenance mode. An empty --request-header or --answer-header removes all headers of that kind.",
				Flags:  append(applicationFlags(), repeatedFlag("unset", "KEY", "stop overriding this cluster setting")),
				Action: p.action(exactly(1), (*call).applicationSet),
			},
			{Name: "list", Usage: "list the applications", Action: p.action(exactly(0), (*call).applicationList)},
			{
				Name: "show", Usage: "show one application, or the user name that its engines receive", ArgsUsage: "NAME",
				Description: "For example:\n  usher application show grafana --user ada@corp.example",
				Flags:       []cli.Flag{stringFlag("user", "USER", "show the name that engines receive for this user; also works for the application named default")},
				Action:      p.action(exactly(1), (*call).applicationShow),
			},
			{
				Name: "remove", Usage: "remove an application", ArgsUsage: "NAME",
				Description: "The application's hosts and engines return to the application named default. Its users get new " +
					"sessions, and its grants are removed. Engines that would become accessible to more users stay closed: see " +
					"the setting engine.closed.",
				Flags: []cli.Flag{yesFlag()}, Action: p.action(exactly(1), (*call).applicationRemove),
			},
		},
	}
}

func repeatedFlag(name, value, usage string) cli.Flag {
	return &cli.StringSliceFlag{Name: name, Usage: "`" + value + "` " + usage + "; may be repeated"}
}

func applicationFlags() []cli.Flag {
	return []cli.Flag{
		repeatedFlag("host", "HOST", "host name that users visit, such as app.example.com, or *.example.com for all subdomains"),
		stringFlag("prefix", "PATH", "serve only this path of the hosts, such as /wiki/; other paths belong to other applications"),
		repeatedFlag("engines", "PATTERN", "names of the application's engines, with the wildcards * and ?"),
		stringFlag("preset", "PRODUCT", "apply the recommended settings for a product: "+presetNames()),
		stringFlag("identity", "PRODUCT", "pass the user's name to engines in the header that this product reads: "+strings.Join(identities(), ", ")),
		repeatedFlag("identity-header", "NAME", "with --identity headers: header that holds the user's name"),
		stringFlag("identity-name", "TEMPLATE", "user name to send to engines, built from {user}, {domain} and {name}"),
		repeatedFlag("identity-domain", "DOMAIN=NAME", "value of {domain} for users of a domain, such as corp.example=CORP"),
		repeatedFlag("setting", "KEY=VALUE", "override a cluster setting for this application"),
		repeatedFlag("request-header", "'NAME: VALUE'", "set this header in requests to engines, replacing the client's; without VALUE, remove it"),
		repeatedFlag("answer-header", "'NAME: VALUE'", "set this header in responses to users, replacing the engine's; without VALUE, remove it"),
		stringFlag("maintenance", "TEXT", "show this maintenance message instead of the application; the first line is the heading"),
		stringFlag("title", "TEXT", "name of the application on usher's own pages"),
		stringFlag("logo", "FILE", "logo on usher's own pages: PNG, JPEG or SVG, at most 32 KiB"),
		stringFlag("colour", "RRGGBB", "color of usher's own pages, such as 1a6b8c"),
		stringFlag("notice", "TEXT", "message on usher's own pages, such as a support contact"),
		boolFlag("seats", "the application's sessions use license seats"),
		yesFlag(),
	}
}

// applicationSpec updates s with the flags that are set on the command line.
func (c *call) applicationSpec(s *api.ApplicationSpec) error {
	before := *s
	before.Hosts = slices.Clone(s.Hosts)
	given := func(name string) []string {
		return slices.DeleteFunc(c.cli.StringSlice(name), func(v string) bool { return v == "" })
	}
	for name, to := range map[string]*[]string{"host": &s.Hosts, "engines": &s.Engines} {
		if c.cli.IsSet(name) {
			*to = given(name)
		}
	}
	if c.cli.IsSet("prefix") {
		path := strings.Trim(c.cli.String("prefix"), "/")
		for i, host := range s.Hosts {
			if s.Hosts[i], _, _ = strings.Cut(host, "/"); path != "" {
				s.Hosts[i] += "/" + path + "/"
			}
		}
	}
	for name, to := range map[string]*map[string]string{"request-header": &s.RequestHeaders, "answer-header": &s.AnswerHeaders} {
		if !c.cli.IsSet(name) {
			continue
		}
		*to = map[string]string{}
		for _, text := range given(name) {
			header, value, ok := strings.Cut(text, ":")
			if !ok {
				return usage("write it like 'X-Tenant: sales', or 'X-Tenant:' to remove the header", "--%s %q has no colon", name, text)
			}
			(*to)[strings.TrimSpace(header)] = strings.TrimSpace(value)
		}
	}
	if c.cli.IsSet("maintenance") {
		s.Maintenance = c.cli.String("maintenance")
	}
	if c.cli.IsSet("seats") {
		s.Seats = c.cli.Bool("seats")
	}
	if err := c.applicationSettings(s); err != nil {
		return err
	}
	movePresets(before, s, c.cli.String("preset"))
	return nil
}

func (c *call) applicationSettings(s *api.ApplicationSpec) error {
	settings := maps.Clone(s.Settings)
	if settings == nil {
		settings = map[string]string{}
	}
	if name := c.cli.String("preset"); name != "" {
		preset, ok := applicationPresets()[name]
		if !ok {
			return usage("use one of: "+presetNames(), "there is no preset %q", name)
		}
		c.dropNewSettings(preset)
		maps.Copy(settings, preset)
	}
	if c.cli.IsSet("logo") {
		logo, err := c.readLogo(c.cli.String("logo"))
		if err != nil {
			return err
		}
		settings[branding.Logo] = logo
	}
	for name, key := range map[string]string{
		"identity": "engine.identity", "identity-name": "engine.identity_name", "title": branding.Title, "colour": branding.Colour, "notice": branding.Notice,
	} {
		if c.cli.IsSet(name) {
			settings[key] = c.cli.String(name)
		}
	}
	for name, key := range map[string]string{"identity-header": "engine.identity_headers", "identity-domain": "engine.identity_domains"} {
		if c.cli.IsSet(name) {
			settings[key] = strings.Join(c.cli.StringSlice(name), ",")
		}
	}
	for _, text := range c.cli.StringSlice("setting") {
		key, value, ok := strings.Cut(text, "=")
		if !ok {
			return usage("write it like session.idle_timeout=1h", "--setting %q has no =", text)
		}
		settings[key] = value
	}
	for _, key := range c.cli.StringSlice("unset") {
		if _, ok := settings[key]; !ok {
			return failed("usher application show "+c.arg(0)+" lists its settings", "application %s does not override the setting %q", c.arg(0), key)
		}
		delete(settings, key)
	}
	s.Settings = settings
	return nil
}

func (c *call) applicationAdd() error {
	var spec api.ApplicationSpec
	if err := c.applicationSpec(&spec); err != nil {
		return err
	}
	name := c.arg(0)
	if len(spec.Hosts) == 0 || len(spec.Engines) == 0 {
		return usage(fmt.Sprintf("usher application add %s --host %s.example.com --engines '%s*'", name, name, name), "an application needs --host and --engines")
	}
	a, err := c.applications().add(name, spec)
	if err != nil {
		return err
	}
	return c.applicationPrint(a)
}

func (c *call) applications() named[api.Application, api.ApplicationSpec] {
	return newNamed(c, "application", c.api.Application, c.api.PutApplication, c.api.RemoveApplication, (*call).applicationPrint)
}

func (c *call) applicationSet() error {
	all := c.applications()
	a, err := all.one()
	if err != nil {
		return err
	}
	return all.set(a.Name, a.Etag, a.ApplicationSpec, (*call).applicationSpec)
}

func (c *call) applicationList() error {
	return printList(c, c.api.Applications, []string{"APPLICATION", "HOSTS", "ENGINES", "STATE"}, func(a api.Application) []string {
		return []string{a.Name, strings.Join(a.Hosts, ", "), strings.Join(a.Engines, ", "), applicationState(a)}
	}, []string{fsm.DefaultApplication, "all others", "all others", "open"})
}

func applicationState(a api.Application) string {
	if a.Maintenance != "" {
		return "maintenance"
	}
	return "open"
}

// identities returns the products whose identity header usher can send.
func identities() []string {
	spec, _ := fsm.SchemaOf("engine.identity")
	return spec.Values
}

func (c *call) applicationShow() error {
	if c.cli.IsSet("user") {
		return c.applicationUser()
	}
	return c.applications().show()
}

// applicationUser prints the name that the application's engines would receive for a user.
func (c *call) applicationUser() error {
	u, err := callAPI(c, func(ctx context.Context) (api.AssertedUser, error) {
		return c.api.AssertedUser(ctx, c.arg(0), c.cli.String("user"))
	})
	if err != nil {
		return err
	}
	return c.printState(u, u.Meta, func(o *printer) {
		name := u.Name
		if name == "" {
			name = "none: " + u.Problem
		}
		o.facts("application", u.Application, "user", u.User, "name at engines", name, "told by", strings.Join(u.Headers, ", "))
	})
}

func (c *call) applicationPrint(a api.Application) error {
	return c.printState(a, a.Meta, func(o *printer) {
		var names []string
		for _, e := range a.EngineIDs {
			names = append(names, e.Name())
		}
		slices.Sort(names)
		found := "no engine matches; usher node show NODE lists a node's engines"
		if len(names) > 0 {
			found = fmt.Sprintf("now %d: %s", len(names), strings.Join(slices.Compact(names), ", "))
		}
		o.facts(
			"application", a.Name,
			"state", applicationState(a),
			"text", oneLine(a.Maintenance),
			"hosts", strings.Join(a.Hosts, ", "),
			"engines", strings.Join(a.Engines, ", ")+" ("+found+")",
			"license seats", yesNo(a.Seats),
			"to engines", headersText(a.RequestHeaders),
			"to users", headersText(a.AnswerHeaders),
			"changed", c.relativeTime(a.At)+" by "+a.By,
		)
		for _, problem := range a.HostProblems {
			o.line("warning: %s", problem)
		}
		if len(a.Settings) > 0 {
			o.line("")
			var rows [][]string
			for _, key := range slices.Sorted(maps.Keys(a.Settings)) {
				rows = append(rows, []string{key, settingText(a.Settings[key])})
			}
			o.table([]string{"SETTING", "VALUE"}, rows)
		}
	})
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

func (c *call) applicationRemove() error {
	all := c.applications()
	a, err := all.one()
	if err != nil {
		return err
	}
	if err := c.confirm("remove application %s and return %s and its %s to the default application (protected engines stay closed)", a.Name, strings.Join(a.Hosts, ", "), plural(len(a.EngineIDs), "engine")); err != nil {
		return err
	}
	if err := all.delete(a.Name, a.Etag, a); err != nil {
		return err
	}
	// An error is ignored: the removal has already succeeded, and usher status shows the warning too.
	warnings, _ := listAll(c, c.api.Warnings)
	for _, w := range warnings.Items {
		if w.Code == api.WarnEnginesClosed {
			fmt.Fprintln(c.stderr, "warning: "+printable(w.String()))
		}
	}
	return nil
}
