package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

const (
	maxSecretsFile = 5 << 20
	applyTimeout   = 10 * time.Minute // replaces the default of --timeout, because hashing each password takes a fifth of a second
)

func exportCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "export", Usage: "print the cluster's configuration as YAML",
		Description: "The file has the settings, applications, providers, grants, rules, libraries, tasks, catalogue, local users, " +
			"receivers and node tags. Secrets appear only as references, such as ${secret:provider/corp}.",
		Action: p.Action(command.Exactly(0), func(c *command.Call) error {
			f, err := c.Invoke(c.API.ExportCluster)
			if err != nil {
				return err
			}
			return c.Print(f, func(o *output.Printer) { o.Write([]byte(f.YAML)) })
		}),
	}
}

func applyCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "apply", Usage: "add and change the objects that a file describes", ArgsUsage: "FILE",
		Description: "Shows the difference, asks, and makes all changes at once. Nothing is changed if the file is invalid, or if the " +
			"configuration changes while the command waits for your answer. FILE has the format of usher cluster export, and may " +
			"omit sections; - reads standard input. Objects that its sections omit are named, and stay unless you add --prune.",
		Flags: []cli.Flag{
			command.BoolFlag("dry-run", "only show the difference"),
			command.BoolFlag("prune", "also remove what the file's sections do not list"),
			command.StringFlag("secrets", "FILE",
				"YAML file with a line NAME: VALUE for each ${secret:NAME} to set; - reads standard input"),
			WidenFlag(), command.AbandonFilesFlag(), command.YesFlag(),
		},
		Action: p.Action(command.Exactly(1), clusterApply),
	}
}

// WidenFlag returns --widen, with which the user accepts changes that give more users access. --yes does not accept them, because every
// script must pass --yes anyway.
func WidenFlag() cli.Flag {
	return command.BoolFlag("widen", "accept changes that widen access, which --yes alone refuses")
}

func clusterApply(c *command.Call) (err error) {
	in := api.ClusterApply{Prune: c.CLI.Bool("prune")}
	if in.Secrets, err = readSecrets(c, c.CLI.String("secrets")); err != nil {
		return err
	}
	if in.File, err = c.ReadImport(c.Arg(0), api.MaxClusterFile); err != nil {
		return err
	}
	err = Apply(c, in)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeInvalid {
		p.Detail = c.Arg(0) + ": " + p.Detail
	}
	return err
}

func readSecrets(c *command.Call, path string) (map[string]string, error) {
	secrets := map[string]string{}
	switch path {
	case "":
		return secrets, nil
	case c.Arg(0):
		return nil, command.Usage("keep the secrets in a file of their own", "FILE and --secrets are both %s", path)
	}
	text, err := c.ReadImport(path, maxSecretsFile)
	if err != nil {
		return nil, command.Failed("check the value of --secrets", "%w", err)
	}
	whole, err := yamlfile.Read(text)
	if whole != nil {
		err = yamlfile.Decode(whole, &secrets, "", time.UTC)
	}
	// Report only the line number, because the parser's error message may quote a secret.
	if fault, ok := errors.AsType[*yamlfile.Error](err); ok || len(secrets) == 0 {
		return nil, command.Failed("write each name once, and put the values in single quotation marks",
			"%s: line %d: NAME: 'VALUE' is expected here", path, max(1, cmp.Or(fault, &yamlfile.Error{}).Line))
	}
	if line := shortenedSecret(text, whole); line > 0 {
		return nil, command.Failed("put the value in single quotation marks",
			"%s: line %d: YAML would drop part of this value, because it begins with ! or &, or contains a space and #", path, line)
	}
	return secrets, err
}

// shortenedSecret returns the line of the first unquoted value that YAML does not take as it was typed, or 0. In a password, a tag
// (!word), an anchor (&word) or a comment without a space (#word) is more likely to be part of the password.
func shortenedSecret(file []byte, whole *yaml.Node) int {
	text, _ := charset.Decode(file) // The file has already been parsed, so neither Decode nor Pairs can fail.
	secrets, _ := yamlfile.Pairs(whole)
	lines := strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text), "\n")
	dropped := regexp.MustCompile(`^(&|![^!]|!$)|\s#\S`)
	for _, s := range secrets {
		v := s.Value
		// YAML drops nothing from a quoted or block value without a tag, so such a value needs no check.
		if v.Style != 0 && v.Style&yaml.TaggedStyle == 0 || v.Line > len(lines) {
			continue
		}
		line := []rune(lines[v.Line-1])
		// YAML drops an unknown tag from the value. The two standard tags are taken to be deliberate.
		if v.Style != 0 && v.Tag != "!!str" && v.Tag != "!!binary" ||
			dropped.MatchString(string(line[min(v.Column-1, len(line)):])) {
			return v.Line
		}
	}
	return 0
}

// Apply shows how a file differs from the cluster and, once the user agrees, makes exactly those changes. It reads the flags
// --dry-run, --widen, --abandon-files and --yes.
func Apply(c *command.Call, in api.ClusterApply) error {
	in.DryRun = true
	plan, err := c.Guarded(func(ctx context.Context) (api.ClusterPlan, error) { return sendFile(ctx, c, "comparing", in) })
	if err != nil {
		return err
	}
	if c.CLI.Bool("dry-run") || len(plan.Changes) == 0 {
		return c.Print(plan, func(o *output.Printer) {
			printPlan(o, plan)
			for _, f := range plan.Files {
				o.Warnings([]string{f.Text})
			}
			o.Line("%s; nothing was changed%s", output.Plural(len(plan.Changes), "difference"), keptSummary(plan, in.Prune))
		})
	}
	preview := &output.Printer{}
	printPlan(preview, plan)
	fmt.Fprint(c.Stderr, preview.String())
	if err := c.AnnounceFiles(plan.Files); err != nil {
		return err
	}

	question, consent := "make "+output.Plural(len(plan.Changes), "change"), api.Consent{}
	if len(plan.Widens) > 0 {
		if c.CLI.Bool("yes") && !c.CLI.Bool("widen") {
			return command.Failed("if that is intended, add --widen", "these changes widen access, so nothing was changed")
		}
		question, consent = question+" and widen access", append(consent, api.CodeWidensAccess)
	}
	c.Announce(plan.Ends)
	if err := c.Confirm("%s", question); err != nil {
		return err
	}
	in.DryRun, in.Version = false, plan.Version
	step := "applying"
	plan, err = c.Confirmed(consent...).Guarded(func(ctx context.Context) (api.ClusterPlan, error) {
		defer func() { step = "" }() // The progress of the files says more than a line for each repetition.
		return sendFile(ctx, c, step, in)
	})
	if err != nil {
		return err
	}
	return c.Print(plan, func(o *output.Printer) {
		o.Line("done: %s%s", output.Plural(len(plan.Changes), "change"), keptSummary(plan, in.Prune))
	})
}

// keptSummary returns the end of the last line, which keeps it from being taken for a match with the file.
func keptSummary(plan api.ClusterPlan, isPruned bool) string {
	if len(plan.Kept) == 0 {
		return ""
	}
	text := "; the cluster keeps " + output.Plural(len(plan.Kept), "object") + " that the file omits"
	if isPruned {
		return text
	}
	return text + " (see --prune)"
}

// sendFile shows the step as its progress, unless that is empty.
func sendFile(ctx context.Context, c *command.Call, step string, in api.ClusterApply) (api.ClusterPlan, error) {
	timeout := applyTimeout
	if c.CLI.IsSet("timeout") {
		timeout = c.CLI.Duration("timeout")
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	progress := c.NewProgress()
	defer progress.Done()
	if step != "" {
		progress.Show("%s the configuration", step)
	}
	return c.API.ApplyCluster(ctx, in)
}

func printPlan(o *output.Printer, plan api.ClusterPlan) {
	signs := map[string]string{api.ChangeAdd: "+", api.ChangeUpdate: "~", api.ChangeRemove: "-"}
	for _, change := range plan.Changes {
		o.Line("%s %s/%s", signs[change.Action], change.Kind, change.Name)
		for _, f := range change.Fields {
			value := f.Before + f.After
			if change.Action == api.ChangeUpdate {
				value = cmp.Or(f.Before, "(none)") + " -> " + cmp.Or(f.After, "(none)")
			}
			o.Line("    %s", strings.TrimPrefix(f.Field+": "+value, ": "))
		}
	}
	for _, kept := range plan.Kept {
		o.Line("not in the file, and kept: %s/%s", kept.Kind, kept.Name)
	}
	o.Warnings(plan.Warnings)
	for _, w := range plan.Widens {
		o.Line("widens access: %s", w.Text)
	}
}
