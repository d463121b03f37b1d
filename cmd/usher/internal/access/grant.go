package access

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func grantCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "grant", Usage: "control who may open which documents",
		Description: "Any matching grant allows access. Once an application has a grant, users without a matching grant are denied. " +
			"See docs/serve/sign-in.md#grants.",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "let users open documents or paths", ArgsUsage: "[NAME]",
				Description: "For example:\n  usher grant add --app sales --to group:sales\n  usher grant add " +
					"--application wiki --to group:staff\nWith --application and neither --document nor --path, the grant is for the " +
					"whole application. Without NAME it is named after its documents, or after the application.",
				Flags: append(grantFlags(), command.WithDefault(command.StringFlag("application", "NAME",
					"application that the documents or paths belong to"), fsm.DefaultApplication), command.YesFlag()),
				Action: p.Action(command.Between(0, 1), grantAdd),
			},
			{
				Name: "set", Usage: "change a grant; omitted flags keep their values", ArgsUsage: "NAME",
				Description: "--to replaces the whole list of users and groups. Users who lose access to something that they have " +
					"open are disconnected from it within two seconds.",
				Flags: append(grantFlags(), command.YesFlag()), Action: p.Action(command.Exactly(1), grantSet),
			},
			{
				Name: "list", Usage: "list the grants",
				Description: "--search also finds the grants that match a document name:\n  usher grant list --search Finance2026\n" +
					"  usher grant list --search group:finance",
				Flags: command.SearchFlags("name or application", ""), Action: p.Action(command.Exactly(0), grantList),
			},
			{Name: "show", Usage: "show one grant", ArgsUsage: "NAME", Action: p.Action(command.Exactly(1), grantShow)},
			{
				Name: "remove", Usage: "remove a grant", ArgsUsage: "NAME",
				Description: "Users who depend on this grant lose access within two seconds. The application stays closed to users " +
					"without a matching grant.",
				Flags: []cli.Flag{command.YesFlag()}, Action: p.Action(command.Exactly(1), grantRemove),
			},
		},
	}
}

func grantFlags() []cli.Flag {
	return []cli.Flag{
		// A pattern that was dropped would leave its folder open to the users of wider grants.
		command.OnlyOnce(command.AppInApplicationFlag("a deployed app; short for --application apps --document APP")),
		command.OnlyOnce(command.StringFlag("document", "PATTERN", "document names, with the wildcards * and ?")),
		command.OnlyOnce(command.StringFlag("path", "PATTERN", "paths instead of documents, such as /reports/*")),
		command.StringFlag("reach", "REACH", "what a grant with --path opens: path for only these paths, as new grants do, or application "+
			"for also the addresses that name no document and no granted path, such as shared scripts and images"),
		command.RepeatedFlag("to", "WHO", "who gets access: user:NAME, group:NAME, signed-in (all who have signed in), or anyone "+
			"(also without a sign-in)"),
	}
}

func grants(c *command.Call) command.Resource[api.Grant, api.GrantSpec] {
	return command.NewResource(c, "grant", c.API.Grant, c.API.PutGrant, c.API.RemoveGrant, grantPrint)
}

// grantSpec updates s with the flags that are set on the command line.
func grantSpec(c *command.Call, s *api.GrantSpec) error {
	if c.CLI.IsSet("document") || c.CLI.IsSet("path") {
		s.Document, s.Path = c.CLI.String("document"), c.CLI.String("path")
	}
	switch reach := c.CLI.String("reach"); {
	case !c.CLI.IsSet("reach") && s.Path == "":
		s.Reach = ""
	case !c.CLI.IsSet("reach"):
	case reach != fsm.ReachPath && reach != fsm.ReachApplication:
		return command.Usage("use --reach path or --reach application", "--reach: invalid value %q", reach)
	case s.Path == "":
		return command.Usage("omit --reach, or give --path", "only a grant for paths has a reach")
	default:
		s.Reach = reach
	}
	if c.CLI.IsSet("to") {
		s.To = c.CLI.StringSlice("to")
	}
	return nil
}

func grantAdd(c *command.Call) error {
	spec := api.GrantSpec{Application: c.CLI.String("application")}
	if err := grantSpec(c, &spec); err != nil {
		return err
	}
	// --application alone grants all of its documents. The check uses IsSet, so that an empty --document or --path is an error and does
	// not grant everything.
	if c.CLI.IsSet("application") && !c.CLI.IsSet("document") && !c.CLI.IsSet("path") {
		spec.Document = "*"
	}
	switch {
	case !slices.ContainsFunc([]string{"application", "document", "path"}, c.CLI.IsSet):
		return command.Usage("add --app APP for a deployed app, or --application NAME for a whole application",
			"a grant needs to say what it opens")
	case (spec.Document == "") == (spec.Path == ""):
		return command.Usage("give one of them, or only --application NAME for a whole application",
			"a grant needs either --app, --document or --path")
	case len(spec.To) == 0:
		return command.Usage("use --to group:NAME, --to user:NAME, --to signed-in or --to anyone",
			"a grant needs --to, which says who gets access")
	}

	names := []string{c.Arg(0)}
	if names[0] == "" {
		// The equal grant is not reused, because a script that gives temporary access would later remove it.
		if name, exists := equalGrant(c, spec); exists {
			c.Warn("grant %s already gives this access; to revoke it later, remove every copy that usher grant list shows", name)
		}
		names = peer.NamesAfter(spec.Document+spec.Path, cmp.Or(spec.Application, fsm.DefaultApplication))
	}
	for _, name := range names {
		g, err := c.Request(func(ctx context.Context) (api.Grant, error) {
			return c.API.PutGrant(ctx, name, spec, api.IfAbsent())
		})
		switch {
		case err == nil:
			return grantStored(c, g)
		case !command.IsCode(err, api.CodePrecondition):
			return err
		}
	}
	return command.Failed("change it with usher grant set, or choose another name", "there is already a grant %s", names[len(names)-1])
}

// equalGrant returns the name of a stored grant that is the same as a new one would be. It finds none if the grants cannot be read.
func equalGrant(c *command.Call, spec api.GrantSpec) (name string, exists bool) {
	if spec.Path != "" {
		spec.Reach = cmp.Or(spec.Reach, fsm.ReachPath)
	}

	all, _ := c.ListAll(c.API.Grants)
	for _, g := range all.Items {
		samePlace := g.Application == spec.Application && g.Document == spec.Document && g.Path == spec.Path
		if samePlace && g.Reach == spec.Reach && maps.Equal(grantees(g.To), grantees(spec.To)) {
			return g.Name, true
		}
	}
	return "", false
}

// grantees returns the entries of a grant's To as a set, with groups spelled as the door compares them.
func grantees(to []string) map[string]bool {
	out := map[string]bool{}
	for _, who := range to {
		if group, ok := strings.CutPrefix(who, fsm.ToGroup); ok {
			who = fsm.ToGroup + grant.Group(group)
		}
		out[who] = true
	}
	return out
}

// grantStored prints a new or changed grant, and whom that admits or refuses.
func grantStored(c *command.Call, g api.Grant) error {
	if err := grantPrint(c, g); err != nil {
		return err
	}
	return printSummary(c, g, g.Changes)
}

func grantList(c *command.Call) error {
	return c.PrintList(c.WithSearch(c.API.Grants), []string{"GRANT", "APPLICATION", "DOCUMENT OR PATH", "TO"},
		func(g api.Grant) []string {
			what := cmp.Or(g.Document, g.Path)
			if grant.OpensOtherPaths(g.GrantSpec) {
				what += " and unnamed addresses"
			}
			return []string{g.Name, g.Application, what, grant.Who(g.To)}
		})
}

func grantSet(c *command.Call) error {
	all := command.NewResource(c, "grant", c.API.Grant, c.API.PutGrant, c.API.RemoveGrant, grantStored)
	g, err := all.Fetch()
	if err != nil {
		return err
	}

	if c.CLI.IsSet("app") && g.Application != fsm.AppsEngine {
		return command.Failed("add another with usher grant add --app", "grant %s belongs to application %s, not to the apps",
			g.Name, g.Application)
	}
	return all.Set(g.Name, g.Etag, g.GrantSpec, grantSpec)
}

func grantShow(c *command.Call) error { return grants(c).Show() }

func grantPrint(c *command.Call, g api.Grant) error {
	noun := "document"
	if g.Application == fsm.AppsEngine {
		noun = "app"
	}

	return c.PrintState(g, g.Meta, func(o *output.Printer) {
		o.Facts(
			"grant", g.Name,
			"application", g.Application,
			noun, g.Document,
			"path", g.Path,
			"reach", g.Reach,
			"to", grant.Who(g.To),
			"changed", c.RelativeTime(g.At)+" by "+g.By,
		)
		o.Warnings(g.Warnings)
	})
}

func grantRemove(c *command.Call) error {
	g, err := c.InvokeWith(c.API.Grant, c.Arg(0), api.WithEndings())
	if err != nil {
		return err
	}
	c.Announce(g.Ends)
	if err := c.Confirm("remove grant %s (%s to %s)", g.Name, cmp.Or(g.Document, g.Path), grant.Who(g.To)); err != nil {
		return err
	}
	if err := grants(c).Delete(g.Name, g.Etag, g); err != nil {
		return err
	}
	return printSummary(c, g, g.IfRemoved)
}
