package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (p *program) grantCommand() *cli.Command {
	return &cli.Command{
		Name: "grant", Usage: "control who may open which documents",
		Description: "Any matching grant allows access. Once an application has a grant, users without a matching grant are denied. " +
			"See docs/grants.md.",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "let users open documents or paths", ArgsUsage: "[NAME]",
				Description: "For example:\n  usher grant add --document 'Finance*' --to group:finance\n  usher grant add --application wiki --to group:staff\nWith --application and neither --document nor --path, the grant is for the whole application. Without NAME it is named after its documents, or after the application.",
				Flags:       append(grantFlags(), withDefault(stringFlag("application", "NAME", "application that the documents or paths belong to"), fsm.DefaultApplication), yesFlag()),
				Action:      p.action(between(0, 1), (*call).grantAdd),
			},
			{
				Name: "set", Usage: "change a grant; omitted flags keep their values", ArgsUsage: "NAME",
				Description: "--to replaces the whole list of users and groups. Users who lose access to something that they have " +
					"open are disconnected from it within two seconds.",
				Flags: append(grantFlags(), yesFlag()), Action: p.action(exactly(1), (*call).grantSet),
			},
			{
				Name: "list", Usage: "list the grants",
				Description: "--search also finds the grants that match a document name:\n  usher grant list --search Finance2026\n" +
					"  usher grant list --search group:finance",
				Flags: searchFlags("name or application", ""), Action: p.action(exactly(0), (*call).grantList),
			},
			{Name: "show", Usage: "show one grant", ArgsUsage: "NAME", Action: p.action(exactly(1), (*call).grantShow)},
			{
				Name: "remove", Usage: "remove a grant", ArgsUsage: "NAME",
				Description: "Users who depend on this grant lose access within two seconds. The application stays closed to users " +
					"without a matching grant.",
				Flags: []cli.Flag{yesFlag()}, Action: p.action(exactly(1), (*call).grantRemove),
			},
		},
	}
}

func grantFlags() []cli.Flag {
	return []cli.Flag{
		stringFlag("document", "PATTERN", "document names, with the wildcards * and ?"),
		stringFlag("path", "PATTERN", "paths instead of documents, such as /reports/*"),
		repeatedFlag("to", "WHO", "who gets access: user:NAME, group:NAME, signed-in, or anyone"),
	}
}

func (c *call) grants() named[api.Grant, api.GrantSpec] {
	return newNamed(c, "grant", c.api.Grant, c.api.PutGrant, c.api.RemoveGrant, (*call).grantPrint)
}

// grantSpec updates s with the flags that are set on the command line.
func (c *call) grantSpec(s *api.GrantSpec) error {
	if c.cli.IsSet("document") || c.cli.IsSet("path") {
		s.Document, s.Path = c.cli.String("document"), c.cli.String("path")
	}
	if c.cli.IsSet("to") {
		s.To = c.cli.StringSlice("to")
	}
	return nil
}

func (c *call) grantAdd() error {
	spec := api.GrantSpec{Application: c.cli.String("application")}
	if err := c.grantSpec(&spec); err != nil {
		return err
	}
	if c.cli.IsSet("application") && !c.cli.IsSet("document") && !c.cli.IsSet("path") { // an empty value must not grant everything
		spec.Document = "*"
	}
	switch {
	case (spec.Document == "") == (spec.Path == ""):
		return usage("usher grant add --document 'Finance*' --to group:finance; for a whole application give only --application NAME and --to", "a grant needs either --document or --path")
	case len(spec.To) == 0:
		return usage("use --to group:NAME, --to user:NAME, --to signed-in or --to anyone", "a grant needs --to, which says who gets access")
	}
	if err := c.confirmFirstGrant(spec); err != nil {
		return err
	}
	names := []string{c.arg(0)}
	if names[0] == "" {
		names = peer.NamesAfter(spec.Document+spec.Path, cmp.Or(spec.Application, fsm.DefaultApplication))
	}
	for _, name := range names {
		g, err := callAPI(c, func(ctx context.Context) (api.Grant, error) { return c.api.PutGrant(ctx, name, spec, api.IfAbsent()) })
		switch {
		case err == nil:
			return c.grantPrint(g)
		case !isCode(err, api.CodePrecondition):
			return err
		}
	}
	return failed("change it with usher grant set, or choose another name", "there is already a grant %s", names[len(names)-1])
}

// confirmFirstGrant asks for confirmation before an application's first grant, which locks out everyone else. The question names
// the documents that become inaccessible.
func (c *call) confirmFirstGrant(spec api.GrantSpec) error {
	if c.cli.Bool("yes") {
		return nil
	}
	all, err := listAll(c, c.api.Grants)
	if err != nil || slices.ContainsFunc(all.Items, func(g api.Grant) bool { return g.Application == spec.Application }) {
		return err
	}
	if spec.Document == "*" {
		return c.confirm("this is the first grant of application %s, so it denies access to everyone except %s. Continue", spec.Application, strings.Join(spec.To, ", "))
	}
	documents, err := listAll(c, c.api.Documents)
	if err != nil {
		return err
	}
	applications, err := listAll(c, c.api.Applications)
	if err != nil {
		return err
	}
	var keys, names []string
	for _, d := range documents.Items {
		keys = append(keys, d.Key)
	}
	for _, a := range applications.Items {
		names = append(names, a.Name)
	}
	closed := grant.Closed(spec.Application, spec.Document, keys, names)
	return c.confirm("this is the first grant of application %s, so it denies access to everyone except %s. Until you add more "+
		"grants, no one can open %s. Open connections to the application are closed once. Continue",
		spec.Application, strings.Join(spec.To, ", "), closedText(closed))
}

// closedText lists up to ten document names for the confirmation question.
func closedText(names []string) string {
	const most = 10
	switch {
	case len(names) == 0:
		return "other documents"
	case len(names) > most:
		return fmt.Sprintf("%s and %s more", strings.Join(names[:most], ", "), plural(len(names)-most, "document"))
	}
	return "the documents " + strings.Join(names, ", ")
}

func (c *call) grantList() error {
	return printList(c, withSearch(c, c.api.Grants), []string{"GRANT", "APPLICATION", "DOCUMENT OR PATH", "TO"}, func(g api.Grant) []string {
		return []string{g.Name, g.Application, cmp.Or(g.Document, g.Path), strings.Join(g.To, ", ")}
	})
}

func (c *call) grantSet() error {
	all := c.grants()
	g, err := all.one()
	if err != nil {
		return err
	}
	return all.set(g.Name, g.Etag, g.GrantSpec, (*call).grantSpec)
}

func (c *call) grantShow() error { return c.grants().show() }

func (c *call) grantPrint(g api.Grant) error {
	return c.printState(g, g.Meta, func(o *printer) {
		o.facts(
			"grant", g.Name,
			"application", g.Application,
			"document", g.Document,
			"path", g.Path,
			"to", strings.Join(g.To, ", "),
			"changed", c.relativeTime(g.At)+" by "+g.By,
		)
		for _, w := range g.Warnings {
			o.line("warning: %s", w)
		}
	})
}

func (c *call) grantRemove() error {
	all := c.grants()
	g, err := all.one()
	if err != nil {
		return err
	}
	if err := c.confirm("remove grant %s (%s to %s)", g.Name, cmp.Or(g.Document, g.Path), strings.Join(g.To, ", ")); err != nil {
		return err
	}
	return all.delete(g.Name, g.Etag, g)
}
