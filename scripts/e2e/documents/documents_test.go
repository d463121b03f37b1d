// Package documents checks the manual and the product's messages: the settings, keys, metrics and tests that they name must exist, and
// their links must resolve. TestCommandsInPagesAndMessagesParse in cmd/usher checks their commands.
package documents

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/scripts/kit/prose"
)

const root = "../../.."

// The Shiny and Streamlit examples each have a copy of usher_state.py, because libraries do not replicate symbolic links. The two copies
// must be identical.
func TestExampleAppsHaveIdenticalStateHelper(t *testing.T) {
	const shiny, streamlit = "docs/examples/apps/shiny-python/usher_state.py", "docs/examples/apps/streamlit/usher_state.py"
	if read(t, shiny) != read(t, streamlit) {
		t.Errorf("%s differs from %s", shiny, streamlit)
	}
}

func TestIndexLinksToEveryPage(t *testing.T) {
	index := read(t, "docs/README.md")
	for _, page := range prose.Files(t, root, `^docs/.*\.md$`) {
		name := strings.TrimPrefix(page.File, "docs/")
		if name != "README.md" && !strings.HasPrefix(name, "adr/0") && !strings.Contains(index, "]("+name+")") {
			t.Errorf("docs/README.md does not link to %s", name)
		}
	}
}

func TestManualHasAtMostFourPagesAtItsTopLevel(t *testing.T) {
	if top, err := fs.Glob(os.DirFS(root), "docs/*.md"); err != nil || len(top) > 4 {
		t.Errorf("the top level has the pages %q (%v), want at most four; move the others into a folder", top, err)
	}
}

func TestIndexListsEveryDecisionRecordWithItsTitle(t *testing.T) {
	records, err := fs.Glob(os.DirFS(root), "docs/adr/0*.md")
	testkit.OK(t, err)
	index := read(t, "docs/adr/README.md")
	for _, record := range records {
		heading, _, _ := strings.Cut(read(t, record), "\n")
		number, title, _ := strings.Cut(strings.TrimPrefix(heading, "# "), ": ")
		want := "| [" + number + "](" + filepath.Base(record) + ") | " + title + " |\n"
		if !strings.Contains(index, want) {
			t.Errorf("docs/adr/README.md lacks this row; add it under its subject:\n%s", want)
		}
	}
	if got := strings.Count(index, "\n| ["); got != len(records) {
		t.Errorf("docs/adr/README.md has %d rows, want one for each of the %d records", got, len(records))
	}
}

// A name such as door.listen that begins like a setting or a key of usher.yaml must be one.
func TestNamedSettingsAndKeysExist(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	known, groups := map[string]bool{}, map[string]bool{}
	add := func(key string) {
		group, _, _ := strings.Cut(key, ".")
		known[key], groups[group] = true, true
	}
	for _, s := range fsm.Schema() {
		add(s.Key)
	}
	for _, f := range config.Fields() {
		add(f.Key)
	}
	notKey := regexp.MustCompile(`\.(md|go|html|ya?ml|jsonl?|lef|log|sock|id|key|crt|pem|secret|env|recovered|example|com)$|` +
		`^session\.(user|cookie_httponly|close)$|^site\.berlin$`) // names in Shiny and PHP, an audited action, and a tag
	check := func(text prose.Text, names *regexp.Regexp) {
		for _, m := range names.FindAllStringSubmatch(text.Body, -1) {
			key := m[2]
			group, _, _ := strings.Cut(key, ".")
			if m[1] == "" && (!groups[group] || notKey.MatchString(key) || rules.Check("*", "string("+key+`) == ""`) == nil) {
				continue // another kind of name, or a variable in rule conditions
			}
			if !known[key] {
				t.Errorf("%s: there is no setting or key %s", text.File, key)
			}
		}
	}
	const command, key = `(setting (?:set|get|unset) |--setting '?|the setting )`, `([a-z_]+(?:\.[a-z_0-9]+)+)`
	inPage := regexp.MustCompile("(?:" + command + "|`)" + key + "[`= :\n]")
	for _, page := range prose.Pages(t, root) {
		if !strings.HasPrefix(page.File, "docs/adr/") { // the records also name commands in the Raft log, which look like keys
			check(page, inPage)
		}
	}
	inMessage := regexp.MustCompile(`(?:` + command + `| |<code>)` + key + `(?:[\s,;:=<]|\.?$|\. )`)
	for _, message := range prose.Messages(t, root) {
		if !slices.Contains([]string{".js", ".py", ""}, path.Ext(message.File)) { // so do the fields in JavaScript, Python and Ruby
			check(message, inMessage)
		}
	}
}

// A YAML block is taken for a part of usher.yaml if it has one of that file's top-level keys.
func TestExamplesOfTheNodeFileLoad(t *testing.T) {
	var sections []string
	for _, f := range config.Fields() {
		section, _, _ := strings.Cut(f.Key, ".")
		sections = append(sections, section)
	}
	section, loaded := regexp.MustCompile(`(?m)^(`+strings.Join(sections, "|")+`):`), 0
	for _, page := range prose.Pages(t, root) {
		_, blocks := prose.Split(page.Body)
		for _, b := range blocks {
			indent := b.Code[:len(b.Code)-len(strings.TrimLeft(b.Code, " "))]
			if code := strings.ReplaceAll("\n"+b.Code, "\n"+indent, "\n"); b.Language == "yaml" && section.MatchString(code) {
				loaded++
				if _, err := config.Load("usher.yaml", []byte(code[1:])); err != nil {
					t.Errorf("%s has an example that does not load: %v%s", page.File, err, code)
				}
			}
		}
	}
	if loaded < 10 {
		t.Errorf("found %d examples, want at least 10", loaded)
	}
}

func TestNamedMetricsExist(t *testing.T) {
	name := regexp.MustCompile(`\busher_[a-z0-9_]*[a-z]\b`)
	// usher_state looks like a metric, but is a Python module.
	known := append(name.FindAllString(read(t, "docs/reference/metrics.md"), -1), "usher_state")
	series := regexp.MustCompile(`_(bucket|sum|count)$`)
	for _, text := range prose.Files(t, root, `\.md$|^docs/prometheus/`) {
		for _, m := range name.FindAllString(text.Body, -1) {
			if !slices.Contains(known, m) && !slices.Contains(known, series.ReplaceAllString(m, "")) {
				t.Errorf("%s: there is no metric %s", text.File, m)
			}
		}
	}
}

func TestLinksResolveAndEveryPictureIsUsed(t *testing.T) {
	link, used := regexp.MustCompile(`\]\(([^)]*)\)|<img src="([^"]*)"`), map[string]bool{}
	for _, page := range prose.Pages(t, root) {
		text, _ := prose.Split(page.Body)
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			file, anchor, _ := strings.Cut(m[1]+m[2], "#")
			if strings.Contains(file, "://") {
				continue
			}
			target := page.File
			if file != "" {
				target = path.Join(path.Dir(page.File), file)
			}
			used[target] = true
			checkAddress(t, page.File, target, anchor)
		}
	}
	for _, picture := range prose.Files(t, root, `^docs/pictures/`) {
		if !used[picture.File] {
			t.Errorf("no page shows %s", picture.File)
		}
	}
}

// Messages, comments, scripts, units and rules cite the manual by paths from the root of the tree, with an optional anchor.
func TestCitedPagesExist(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	address := regexp.MustCompile(`(docs/[\w/-]+\.md)(?:#([\w-]+))?`)
	for _, text := range prose.Files(t, root, `\.(go|sh|md)$`) {
		for _, m := range address.FindAllStringSubmatch(text.Body, -1) {
			checkAddress(t, text.File, m[1], m[2])
		}
	}
	address = regexp.MustCompile(`(docs/[\w/.-]*\w)(?:#([\w-]+))?`) // messages also cite folders and examples
	// A reader cannot follow these, and neither can this test.
	vague := regexp.MustCompile(`in the (runbook|manual)\b|docs/[\w/-]+\.md, [A-Z]`)
	for _, message := range prose.Messages(t, root) {
		for _, m := range address.FindAllStringSubmatch(message.Body, -1) {
			checkAddress(t, message.File, m[1], m[2])
		}
		if found := vague.FindString(message.Body); found != "" {
			t.Errorf("%s says %q, want the page's path and an anchor", message.File, found)
		}
	}
}

var anchorsOf = map[string][]string{} // by file, because many links lead to the same page

func checkAddress(t *testing.T, from, file, anchor string) {
	t.Helper()
	if _, err := fs.Stat(os.DirFS(root), file); err != nil {
		t.Errorf("%s has a broken link: %v", from, err)
		return
	}
	if anchor != "" && anchorsOf[file] == nil {
		anchorsOf[file] = anchors(read(t, file))
	}
	if anchor != "" && !slices.Contains(anchorsOf[file], anchor) {
		t.Errorf("%s: %s has no heading for #%s", from, file, anchor)
	}
}

var (
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor = regexp.MustCompile(`\]\([^)]*\)|[^\pL0-9 _-]`)
)

// anchors returns the link anchors of a page's headings, as GitHub forms them.
func anchors(page string) []string {
	var all []string
	text, _ := prose.Split(page)
	for _, m := range heading.FindAllStringSubmatch(text, -1) {
		all = append(all, strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return all
}

func read(t *testing.T, file string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, file))
	testkit.OK(t, err)
	return string(b)
}
