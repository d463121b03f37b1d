package access

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// confirmFirstGrant asks for confirmation before an application's first grant, which locks out everyone else, and returns the grant to
// add. If spec would have no effect, the same question offers the grant that was meant. There is never another question, because
// scripts inherit terminals.
func confirmFirstGrant(c *command.Call, spec api.GrantSpec, known grant.Applications) (api.GrantSpec, error) {
	if c.CLI.Bool("yes") {
		return spec, nil
	}
	all, err := command.ListAll(c, c.API.Grants)
	hasGrants := func(application string) bool {
		return slices.ContainsFunc(all.Items, func(g api.Grant) bool { return g.Application == application })
	}
	if err != nil || hasGrants(spec.Application) {
		return spec, err
	}
	offer := ""
	choseDefault := c.CLI.IsSet("application") && spec.Application == fsm.DefaultApplication
	switch meant := meantGrants(c, spec, known); {
	case len(meant) == 1 && c.Terminal.In && !choseDefault:
		spec = meant[0]
		offer = fmt.Sprintf("as written, the grant would have no effect, so it goes to %s in application %s", spec.Document+spec.Path,
			spec.Application)
		if hasGrants(spec.Application) {
			return spec, c.Confirm("%s. Continue", offer)
		}
		offer += "; "
	case len(meant) > 0:
		c.Warn("as written, the grant has no effect; name the application:")
		printCommands(c, meant)
		if spec.Application == fsm.DefaultApplication && known.DefaultUnused {
			return spec, c.Confirm("application default has no engine. Add the grant to it anyway")
		}
	}
	effect, err := firstGrantEffect(c, spec)
	if err != nil {
		return spec, err
	}
	return spec, c.Confirm("%sthis is the first grant of application %s, %s. Continue", offer, spec.Application, effect)
}

// meantGrants returns what the user can have meant by a grant that has no effect, because it is for an unused default application or has
// a document's key in place of its name. It returns nil for any other grant.
func meantGrants(c *command.Call, spec api.GrantSpec, known grant.Applications) (all []api.GrantSpec) {
	inDefault := spec.Application == fsm.DefaultApplication
	if named, document := known.Split(spec.Document, ""); named != "" && (inDefault || named == spec.Application) {
		return []api.GrantSpec{{Application: named, Document: document, To: spec.To}}
	}
	if !inDefault || !known.DefaultUnused {
		return nil
	}
	var matching []api.GrantSpec
	documents, _ := command.ListAll(c, c.API.Documents) // Without them, every application remains a candidate.
	for _, spec.Application = range known.Named {
		all = append(all, spec)
		matches := func(d api.Document) bool { return glob.Matches(spec.Application+":"+spec.Document, d.Key) }
		if spec.Document != "*" && slices.ContainsFunc(documents.Items, matches) {
			matching = append(matching, spec)
		}
	}
	if len(matching) > 0 {
		all = matching
	}
	return all[:min(len(all), 10)]
}

// printCommands prints the command that adds each grant.
func printCommands(c *command.Call, all []api.GrantSpec) {
	add := "usher grant add"
	if name := c.Arg(0); name != "" {
		add += " " + output.ShellQuote(name)
	}
	for _, spec := range all {
		what := " --document " + output.ShellQuote(spec.Document)
		if spec.Path != "" {
			what = " --path " + output.ShellQuote(spec.Path)
		}
		line := add + " --application " + spec.Application + what + c.RepeatFlags("reach", "to")
		fmt.Fprintln(c.Stderr, "  "+output.Printable(line))
	}
}

// firstGrantEffect says whom an application's first grant locks out, and names the documents that become inaccessible.
func firstGrantEffect(c *command.Call, spec api.GrantSpec) (string, error) {
	applications, err := command.ListAll(c, c.API.Applications)
	if err != nil {
		return "", err
	}
	source, err := command.InvokeWith(c, c.API.Setting, "user.source")
	if err != nil {
		return "", err
	}
	if i := slices.IndexFunc(applications.Items, func(a api.Application) bool { return a.Name == spec.Application }); i >= 0 {
		source.Value = cmp.Or(applications.Items[i].Settings["user.source"], source.Value)
	}
	denies := "so it denies access to everyone except " + strings.Join(spec.To, ", ")
	reached := spec
	reached.Reach = cmp.Or(spec.Reach, fsm.ReachPath)
	isPublic := slices.Contains(spec.To, fsm.ToAnyone)
	switch {
	case source.Value == fsm.SourceNone && !isPublic:
		return "which has no sign-in (user.source is none), so it locks everyone out until you run usher provider use", nil
	case spec.Path != "" && isPublic && !grant.OpensOtherPaths(reached):
		return "so it refuses every user at all addresses except " + spec.Path + ", until you add a grant for the users", nil
	case spec.Path != "" && spec.Reach != fsm.ReachApplication:
		return denies + ", who can open " + spec.Path + ". Until you add more grants, everything else is closed", nil
	case isPublic && spec.Document == "*":
		return "so it admits anyone, even without a sign-in", nil
	case spec.Document == "*":
		return denies, nil
	case isPublic && spec.Document != "":
		denies = "so it opens the document, and every address that names no document, to anyone"
	default:
		denies += ", who can also open every address that names no document"
	}
	documents, err := command.ListAll(c, c.API.Documents)
	if err != nil {
		return "", err
	}
	var keys, names []string
	for _, d := range documents.Items {
		keys = append(keys, d.Key)
	}
	for _, a := range applications.Items {
		names = append(names, a.Name)
	}
	return fmt.Sprintf("%s. Until you add more grants, no one can open %s. Open connections to the application are closed once",
		denies, closedText(grant.Closed(spec.Application, spec.Document, keys, names))), nil
}

// closedText lists up to ten document names for the confirmation question.
func closedText(names []string) string {
	const most = 10
	switch {
	case len(names) == 0:
		return "other documents"
	case len(names) > most:
		return fmt.Sprintf("%s and %s more", strings.Join(names[:most], ", "), output.Plural(len(names)-most, "document"))
	}
	return "the documents " + strings.Join(names, ", ")
}
