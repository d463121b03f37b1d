// Package documents checks the manual against the product: the commands, flags, settings, metrics and tests that
// it names must exist, and its links must resolve.
package documents

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
)

const root = "../../.."

// pages returns the manual's Markdown files, relative to root. It includes subfolders, except the decision records.
func pages(t *testing.T) []string {
	t.Helper()
	files := []string{"README.md", "SECURITY.md", "CHANGELOG.md", "CONTRIBUTING.md"}
	err := fs.WalkDir(os.DirFS(root), "docs", func(path string, _ fs.DirEntry, err error) error {
		if path == "docs/adr" {
			return fs.SkipDir
		}
		if strings.HasSuffix(path, ".md") {
			files = append(files, path)
		}
		return err
	})
	testkit.OK(t, err)
	return files
}

// handwritten returns the pages that are not generated from the code.
func handwritten(t *testing.T) []string {
	t.Helper()
	generated := []string{"docs/api.md", "docs/cli.md", "docs/licenses.md", "docs/metrics.md", "docs/node-file.md", "docs/settings.md"}
	return slices.DeleteFunc(pages(t), func(file string) bool { return slices.Contains(generated, file) })
}

// The Shiny and Streamlit examples each have a copy of usher_state.py, because libraries do not replicate symbolic links. The two copies
// must be identical.
func TestExampleAppsHaveIdenticalStateHelper(t *testing.T) {
	const shiny, streamlit = "docs/examples/apps/shiny-python/usher_state.py", "docs/examples/apps/streamlit/usher_state.py"
	if read(t, shiny) != read(t, streamlit) {
		t.Errorf("%s differs from %s", shiny, streamlit)
	}
}

func TestReadmeLinksToEveryPage(t *testing.T) {
	index := read(t, "README.md")
	for _, file := range pages(t) {
		if file != "README.md" && !strings.Contains(index, "]("+file+")") {
			t.Errorf("README.md does not link to %s", file)
		}
	}
}

func TestIndexListsEveryDecisionRecordWithItsTitle(t *testing.T) {
	records, err := fs.Glob(os.DirFS(root), "docs/adr/0*.md")
	testkit.OK(t, err)
	var want string
	for _, record := range records {
		heading, _, _ := strings.Cut(read(t, record), "\n")
		number, title, _ := strings.Cut(strings.TrimPrefix(heading, "# "), ": ")
		want += "| [" + number + "](" + filepath.Base(record) + ") | " + title + " |\n"
	}
	if _, got, _ := strings.Cut(read(t, "docs/adr/README.md"), "|---|---|\n"); got != want {
		t.Errorf("docs/adr/README.md lists\n%s\nwant\n%s", got, want)
	}
}

// usher's messages, in this version or a released one, send users to pages and headings of the manual. All of those pages and headings
// must still exist.
func TestPagesCitedByMessagesExist(t *testing.T) {
	for _, cited := range []string{
		"certificates.md#keys-that-systemd-holds", "engine.md#load", "grants.md", "libraries.md#folders", "licensing.md",
		"migration.md", "monitoring.md", "nodes.md#replace", "operations.md#certificates-and-tokens",
		"operations.md#keys-that-systemd-holds", "operations.md#when-nodes-are-down", "portal.md", "rules.md",
		"runbook.md#a-nodes-state-is-damaged", "sign-in.md",
	} {
		file, anchor, _ := strings.Cut(cited, "#")
		if text := read(t, "docs/"+file); anchor != "" && !anchors(text)[anchor] {
			t.Errorf("docs/%s has no heading for #%s", file, anchor)
		}
	}
}

func TestManualUsesOnlyExistingCommandsAndFlags(t *testing.T) {
	known := commandsOf(read(t, "docs/cli.md"))
	if len(known) < 30 {
		t.Fatalf("found %d commands in docs/cli.md, want at least 30", len(known))
	}
	for _, file := range handwritten(t) {
		text := read(t, file)
		shown := commandLines(text)
		if len(shown) == 0 && (strings.Contains(text, "`usher ") || strings.Contains(text, "sudo usher ")) {
			t.Errorf("%s shows commands, but none was recognized", file)
		}
		for _, line := range shown {
			if err := known.check(line); err != "" {
				t.Errorf("%s shows the invalid command usher %s: %s", file, line, err)
			}
		}
	}
}

func TestCommandCheckRejectsUnknownCommandsAndFlags(t *testing.T) {
	known := commandsOf("## Flags of all commands\n| `--output FORMAT` | x |\n## usher node drain\n```\nusher node drain [flags] NODE\n```\n| `--detach` | x |\n## usher node list\n## usher status\n")
	for line, ok := range map[string]bool{
		"node drain n2 --detach":         true,
		"node drain --detach=true n2":    true,
		"status --output json":           true,
		"--output json status":           true,
		"node drain n2 --force":          false,
		"node drian n2":                  false,
		"node":                           false,
		"stats":                          false,
		"node list --detach":             false,
		"status --output json | jq --no": true,
	} {
		lines := commandLines("```\nsudo -u usher usher " + line + "\n```\n")
		if len(lines) != 1 {
			t.Errorf("%q: %d commands were found, want 1: %q", line, len(lines), lines)
			continue
		}
		if got := known.check(lines[0]); (got == "") != ok {
			t.Errorf("check(%q) = %q, want valid: %t", line, got, ok)
		}
	}
}

func TestManualNamesOnlyExistingSettings(t *testing.T) {
	groups := map[string]bool{}
	for _, s := range fsm.Schema() {
		group, _, _ := strings.Cut(s.Key, ".")
		groups[group] = true
	}
	fileSuffixes := []string{"md", "go", "html", "yaml", "json", "log", "sock", "id", "key", "crt", "recovered"}
	notSettings := []string{"session.user"} // this name looks like a setting, but belongs to Shiny's API
	for _, f := range config.Fields() {
		notSettings = append(notSettings, f.Key)
	}
	key := regexp.MustCompile("`([a-z]+)\\.([a-z_]+)`|setting (?:set|get|unset) ([a-z]+)\\.([a-z_]+)")
	for _, file := range handwritten(t) {
		for _, m := range key.FindAllStringSubmatch(read(t, file), -1) {
			group, name := m[1]+m[3], m[2]+m[4]
			if !groups[group] || slices.Contains(fileSuffixes, name) || slices.Contains(notSettings, group+"."+name) {
				continue
			}
			if rules.Check("*", "string("+group+"."+name+`) == ""`) == nil {
				continue // a variable in rule conditions
			}
			if _, ok := fsm.SchemaOf(group + "." + name); !ok {
				t.Errorf("%s: there is no setting %s.%s", file, group, name)
			}
		}
	}
}

func TestManualNamesOnlyExistingMetrics(t *testing.T) {
	name := regexp.MustCompile(`usher_[a-z_]+`)
	// usher_state looks like a metric, but is a Python module.
	known := append(name.FindAllString(read(t, "docs/metrics.md"), -1), "usher_state")
	for _, file := range handwritten(t) {
		for _, m := range name.FindAllString(read(t, file), -1) {
			if !slices.Contains(known, m) {
				t.Errorf("%s: there is no metric %s", file, m)
			}
		}
	}
}

func TestManualHasNoBrokenLinks(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)]*)\)`)
	for _, file := range handwritten(t) {
		text := read(t, file)
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			target, anchor, _ := strings.Cut(m[1], "#")
			switch {
			case strings.Contains(target, "://"):
			case target != "":
				path := filepath.Join(filepath.Dir(file), target)
				if _, err := os.Stat(filepath.Join(root, path)); err != nil {
					t.Errorf("%s has a broken link: %v", file, err)
				} else if anchor != "" && !anchors(read(t, path))[anchor] {
					t.Errorf("%s: %s has no heading for #%s", file, path, anchor)
				}
			case !anchors(text)[anchor]:
				t.Errorf("%s: there is no heading for #%s", file, anchor)
			}
		}
	}
}

func read(t *testing.T, file string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, file))
	testkit.OK(t, err)
	return string(b)
}

// commands maps each command in docs/cli.md to its flags. The key "" holds the global flags.
type commands map[string]map[string]bool

var flagName = regexp.MustCompile("^\\| `(--[a-z-]+)")

func commandsOf(cli string) commands {
	all := commands{"": {"--help": true}}
	now := ""
	for line := range strings.Lines(cli) {
		if head, ok := strings.CutPrefix(line, "## "); ok {
			now, ok = strings.CutPrefix(strings.TrimSpace(head), "usher ")
			if !ok {
				now = ""
			} else {
				all[now] = map[string]bool{}
			}
		}
		if m := flagName.FindStringSubmatch(line); m != nil {
			all[now][m[1]] = true
		}
	}
	return all
}

// check returns what is wrong with a command line, or "" if it is valid. The line omits the leading "usher".
func (c commands) check(line string) string {
	var words, flags []string
	takes := false // the word is the value of a flag
	for _, w := range strings.Fields(line) {
		name, _, joined := strings.Cut(w, "=")
		switch {
		case strings.HasPrefix(w, "--"):
			flags = append(flags, name)
			takes = !joined && c[""][name] && name != "--help"
		case takes:
			takes = false
		default:
			words = append(words, w)
		}
	}
	// The longest prefix that is a command wins. The remaining words are its arguments.
	for n := min(len(words), 3); n > 0; n-- {
		own, ok := c[strings.Join(words[:n], " ")]
		if !ok {
			continue
		}
		for _, f := range flags {
			if !own[f] && !c[""][f] {
				return "there is no flag " + f
			}
		}
		return ""
	}
	if len(words) > 0 && words[0] == "COMMAND" || len(words) == 0 && slices.Equal(flags, []string{"--help"}) {
		return ""
	}
	return "there is no such command; there are " + strings.Join(slices.Sorted(maps.Keys(c)), ", ")
}

var (
	span  = regexp.MustCompile("`([^`\n]+(?:\n[^`\n]+)?)`")
	shell = regexp.MustCompile(`^(?:\$ )?(?:sudo )?(?:-u usher )?usher ([-a-zA-Z].*)$`)
	ends  = regexp.MustCompile(` *(?:[|<>#;&].*)$`)
)

// commandLines returns the usher commands in the code blocks and code spans of a page, each up to its first
// pipe or redirection.
func commandLines(text string) []string {
	var found []string
	add := func(line string) {
		if m := shell.FindStringSubmatch(strings.Join(strings.Fields(line), " ")); m != nil {
			found = append(found, ends.ReplaceAllString(m[1], ""))
		}
	}
	for n, part := range strings.Split(text, "```") {
		if n%2 == 1 {
			for line := range strings.Lines(part) {
				add(line)
			}
			continue
		}
		for _, m := range span.FindAllStringSubmatch(part, -1) {
			add(m[1])
		}
	}
	return found
}

// anchors returns the link anchors of a page's headings.
func anchors(text string) map[string]bool {
	all := map[string]bool{}
	drop := regexp.MustCompile(`[^a-z0-9 -]`)
	for line := range strings.Lines(text) {
		if h := strings.TrimLeft(line, "#"); h != line {
			all[strings.ReplaceAll(drop.ReplaceAllString(strings.ToLower(strings.TrimSpace(h)), ""), " ", "-")] = true
		}
	}
	return all
}
