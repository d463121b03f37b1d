package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
)

var release = flag.Bool("release", false, "add what is new to testdata/released: before a release, never to make a test pass")

// TestReleased compares the interfaces that programs, scripts and dashboards rely on with the released ones. Additions are allowed,
// but removals and changes are not. Help texts and descriptions are not covered. In the golden files, an indented line belongs to
// the nearest unindented line above it.
func TestReleased(t *testing.T) {
	for name, now := range map[string]func(*testing.T) []string{
		"commands": releasedCommands, "output": releasedOutput, "api": releasedAPI, "metrics": releasedMetrics,
		"config": releasedConfig, "codes": releasedCodes, "license": releasedLicense,
		"go": releasedGo,
	} {
		t.Run(name, func(t *testing.T) {
			path, got := filepath.Join("testdata", "released", name+".txt"), whole(now(t))
			b, err := os.ReadFile(path)
			if err != nil && !*release {
				t.Fatal(err)
			}
			want := whole(strings.Split(strings.TrimSpace(string(b)), "\n"))
			accepted := maps.Clone(got)
			for line := range got {
				accepted[optionalLast.ReplaceAllString(line, "$1$2")] = true
			}
			for line := range want {
				if line != "" && !accepted[line] && !got[withOptional(line)] {
					t.Errorf("released, but now removed or changed: %s", line)
				}
			}
			for line := range got {
				if group, field, _ := strings.Cut(line, "\n"); !want[line] && want[group] && isNeeded(got, group, field) {
					t.Errorf("now required, but released callers do not send it: %s", line)
				}
			}
			if *release && !t.Failed() {
				maps.Copy(want, got)
				write(t, path, want)
			}
		})
	}
}

// optionalLast matches a command with an optional last argument, which a released command may gain.
var optionalLast = regexp.MustCompile(`^(usher [^\n]*) \[[A-Z]+\](\n|$)`)

// withOptional rewrites a command's line so that its last argument is optional.
func withOptional(line string) string {
	command, rest, _ := strings.Cut(line, "\n")
	if at := strings.LastIndexByte(command, ' '); at >= 0 {
		command = command[:at] + " [" + command[at+1:] + "]"
	}
	return strings.TrimSuffix(command+"\n"+rest, "\n")
}

// isNeeded reports whether a request is rejected without the field. The fields of list items are required only if the list is.
func isNeeded(all map[string]bool, group, field string) bool {
	name, ok := strings.CutPrefix(field, "  takes ")
	if !ok || !strings.HasSuffix(field, " required") {
		return false
	}
	name, _, _ = strings.Cut(name, " ")
	list, _, isItem := strings.Cut(name, "[]")
	if !isItem {
		return true
	}
	for line := range all {
		if strings.HasPrefix(line, group+"\n  takes "+list+" ") {
			return isNeeded(all, group, strings.TrimPrefix(line, group+"\n"))
		}
	}
	return true
}

// whole returns the lines as a set, with each indented line prefixed by the line that it belongs to.
func whole(lines []string) map[string]bool {
	out, group := map[string]bool{}, ""
	for _, line := range lines {
		if strings.HasPrefix(line, " ") {
			line = group + "\n" + line
		} else {
			group = line
		}
		out[line] = true
	}
	return out
}

func write(t *testing.T, path string, lines map[string]bool) {
	t.Helper()
	var b strings.Builder
	for _, line := range slices.Sorted(maps.Keys(lines)) {
		if _, field, ok := strings.Cut(line, "\n"); ok {
			line = field
		}
		if line != "" {
			b.WriteString(line + "\n")
		}
	}
	testkit.OK(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o750), os.WriteFile(path, []byte(b.String()), 0o644)))
}

// releasedCommands lists the commands with their arguments, and their flags with types and defaults.
func releasedCommands(t *testing.T) []string {
	p := newFixture(t).Program
	out := []string{"usher"}
	flags := func(all []cli.Flag) {
		for _, f := range all {
			line := fmt.Sprintf("  --%s %s", strings.Join(f.Names(), " --"), strings.TrimPrefix(fmt.Sprintf("%T", f), "*cli."))
			if d, ok := f.(cli.DocGenerationFlag); ok && d.GetValue() != "" {
				line += " " + d.GetValue()
			}
			out = append(out, line)
		}
	}
	flags(p.Globals())
	var add func(path []*cli.Command, all []*cli.Command)
	add = func(path, all []*cli.Command) {
		for _, c := range command.Visible(all) {
			here := append(slices.Clip(path), c)
			out = append(out, strings.TrimSpace(strings.Join(append([]string{command.FullName(here)}, c.Aliases...), "|")+" "+c.ArgsUsage))
			flags(c.Flags)
			add(here, c.Subcommands)
		}
	}
	add(nil, p.Commands())
	return out
}

// releasedOutput lists the fields of each command's JSON output, as found in this package's golden files.
func releasedOutput(t *testing.T) []string {
	all := newFixture(t).Commands()
	var out []string
	err := filepath.WalkDir("testdata", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || filepath.Ext(path) != ".txt" || strings.Contains(path, "released") {
			return err
		}
		b, err := os.ReadFile(path)
		for _, run := range strings.Split("\n"+string(b), "\n$ ")[1:] {
			line, rest, _ := strings.Cut(run, "\n")
			_, rest, _ = strings.Cut(rest, "--- stdout\n")
			text, _, _ := strings.Cut(rest, "\n--- ")
			if !strings.Contains(line, "--output json") {
				continue
			}
			var name []*cli.Command
			for at, words := all, strings.Fields(line)[1:]; len(words) > 0; words = words[1:] {
				i := slices.IndexFunc(at, func(c *cli.Command) bool { return c.Name == words[0] })
				if i < 0 {
					break
				}
				name, at = append(name, at[i]), at[i].Subcommands
			}
			out = append(out, command.FullName(name))
			for d := json.NewDecoder(strings.NewReader(text)); ; {
				var v any
				if d.Decode(&v) != nil {
					break
				}
				out = append(out, values("  ", v)...)
			}
		}
		return err
	})
	testkit.OK(t, err)
	return out
}

// values lists the fields of a JSON document with their types.
func values(name string, v any) []string {
	var out []string
	switch v := v.(type) {
	case map[string]any:
		for k, in := range v {
			out = append(out, values(name+"."+k, in)...)
		}
	case []any:
		for _, in := range v {
			out = append(out, values(name+"[]", in)...)
		}
	case nil:
	default:
		out = append(out, fmt.Sprintf("%s %T", name, v))
	}
	return out
}

// releasedAPI lists the API routes with their parameters, request fields and response fields.
func releasedAPI(t *testing.T) []string {
	b, err := json.Marshal(rest.OpenAPI(admin.New(admin.Config{}).Routes()))
	testkit.OK(t, err)
	var doc document
	testkit.OK(t, json.Unmarshal(b, &doc))
	out := append([]string{"errors"}, doc.field("  gives ", schema{Ref: "/Problem"}, true, 0)...)
	for path, item := range doc.Paths {
		for method, op := range item {
			out = append(out, fmt.Sprintf("%s %s role %q", strings.ToUpper(method), path, op.Role))
			for _, p := range op.Parameters {
				if p.Ref != "" {
					p = doc.Components.Parameters[base(p.Ref)]
				}
				out = append(out, fmt.Sprintf("  takes %s %s %s", p.In, p.Name, need(p.Required)))
			}
			out = append(out, doc.fields("  takes ", op.RequestBody.Content, op.RequestBody.Required)...)
			for status, answer := range op.Responses {
				// The default response is always a Problem, so its fields are not listed for each operation.
				if out = append(out, "  gives "+status); status != "default" {
					out = append(out, doc.fields("  gives ", answer.Content, true)...)
				}
			}
		}
	}
	return out
}

// document holds the parts of an OpenAPI document that programs depend on.
type document struct {
	Paths map[string]map[string]struct {
		Role        string `json:"x-usher-role"`
		Parameters  []parameter
		RequestBody struct {
			Required bool
			Content  contentTypes
		}
		Responses map[string]struct{ Content contentTypes }
	}
	Components struct {
		Parameters map[string]parameter
		Schemas    map[string]schema
	}
}

type contentTypes map[string]struct{ Schema schema }

type parameter struct {
	Ref      string `json:"$ref"`
	In, Name string
	Required bool
}

type schema struct {
	Ref        string `json:"$ref"`
	Type       string
	Format     string
	Enum       []string
	Items      *schema
	AnyOf      []schema
	Properties map[string]schema
	Required   []string
	More       json.RawMessage `json:"additionalProperties"`
}

func (d *document) fields(indent string, bodies contentTypes, required bool) []string {
	var out []string
	for kind, body := range bodies {
		if kind != "application/json" {
			indent += kind + " "
		}
		out = append(out, d.field(indent, body.Schema, required, 0)...)
	}
	return out
}

// field returns one line for a value and one for each nested value. A depth limit ends recursive schemas.
func (d *document) field(name string, s schema, required bool, depth int) []string {
	if s.Ref != "" {
		s = d.Components.Schemas[base(s.Ref)]
	}
	if len(s.AnyOf) > 0 {
		return d.field(name, s.AnyOf[0], required, depth)
	}
	words := []string{name + s.Type, s.Format, strings.Join(s.Enum, "|"), need(required)}
	out := []string{strings.Join(slices.DeleteFunc(words, func(w string) bool { return w == "" }), " ")}
	if depth > 8 {
		return out
	}
	if depth > 0 {
		name = strings.TrimSuffix(name, " ")
	}
	if s.Items != nil {
		out = append(out, d.field(name+"[] ", *s.Items, true, depth+1)...)
	}
	var each schema
	if len(s.More) > 0 && string(s.More) != "false" && json.Unmarshal(s.More, &each) == nil {
		out = append(out, d.field(name+".* ", each, true, depth+1)...)
	}
	for field, of := range s.Properties {
		out = append(out, d.field(name+"."+field+" ", of, slices.Contains(s.Required, field), depth+1)...)
	}
	return out
}

func base(ref string) string { return ref[strings.LastIndex(ref, "/")+1:] }

func need(required bool) string {
	if required {
		return "required"
	}
	return "optional"
}

var metricRow = regexp.MustCompile("(?m)^\\| `(usher_[a-z_0-9]+)` \\| ([a-z]+) \\| ([^|]*) \\|")

// releasedMetrics lists the metrics with their types and labels.
func releasedMetrics(t *testing.T) []string {
	b, err := os.ReadFile(filepath.Join("..", "..", "docs", "reference", "metrics.md")) // another test keeps this file up to date
	testkit.OK(t, err)
	var out []string
	for _, row := range metricRow.FindAllStringSubmatch(string(b), -1) {
		out = append(out, strings.TrimSpace(row[1]+" "+row[2]+" "+strings.ReplaceAll(row[3], "`", "")))
	}
	return out
}

// releasedConfig lists the configuration keys with their flags, environment variables and defaults.
func releasedConfig(*testing.T) []string {
	defaults := config.Defaults(config.Facts{})
	var out []string
	for _, f := range config.Fields() {
		out = append(out,
			fmt.Sprintf("%s --%s %s, many %v, switch %v, default %q", f.Key, f.Flag, f.Env, f.Multiple, f.IsBool(), defaults[f.Key].Texts))
	}
	return out
}

// releasedCodes lists the exit codes, and the exit code for each API error code.
func releasedCodes(*testing.T) []string {
	var out []string
	for name, code := range map[string]int{
		"done": command.ExitDone, "failed": command.ExitFailed, "usage": command.ExitUsage,
		"no quorum": command.ExitNoQuorum, "unreachable": command.ExitUnreachable, "denied": command.ExitDenied,
		"incomplete": command.ExitIncomplete, "permanent": command.ExitPermanent,
	} {
		out = append(out, fmt.Sprintf("exit %d %s", code, name))
	}
	for _, code := range []api.Code{
		api.CodeInvalid, api.CodeUnauthenticated, api.CodeDenied, api.CodeCrossOrigin,
		api.CodeNotFound, api.CodeMethod, api.CodeConflict, api.CodeRemoved, api.CodePrecondition,
		api.CodeTooLarge, api.CodeMediaType, api.CodeWrongHost, api.CodeTooMany, api.CodeInternal,
		api.CodeUnreachable, api.CodeNoQuorum, api.CodeBusy, api.CodeNotLeader, api.CodeBehind,
		api.CodeClosing, api.CodeUnknownOutcome, api.CodeTimeout,
		api.Code(fsm.CodeExists), api.Code(fsm.CodeExpired), api.Code(fsm.CodeExhausted), api.Code(fsm.CodeRevoked),
		api.Code(fsm.CodeState), api.Code(fsm.CodeLimit), api.Code(fsm.CodeFeature), api.Code(fsm.CodeSeat),
	} {
		out = append(out, fmt.Sprintf("error %s exit %d", code, new(command.Program).Explain(&api.Problem{Code: code}).Code))
	}
	return out
}

// releasedLicense lists the license file tags that define a limit.
func releasedLicense(*testing.T) []string {
	var out []string
	for tag, kind := range license.Defaults() {
		out = append(out, fmt.Sprintf("%s %s", tag, kind))
	}
	slices.SortFunc(out, cmp.Compare[string])
	return out
}
