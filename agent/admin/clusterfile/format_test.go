package clusterfile

import (
	"errors"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/node/config"
)

// FuzzFile reads any input as a file, and also checks that an export preserves it as a name and as a value.
func FuzzFile(f *testing.F) {
	for _, seed := range []string{"", "~", "<<", "1e3", " a\n", "a \nb\n\n", "\ta\r\n", "a\u2028b", "tasks: {a: {triggers: after a}}"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		sections, err := parse([]byte(text))
		if _, located := errors.AsType[*yamlfile.Error](err); err != nil && !located {
			t.Fatalf("parse returned an error of type %T, want a *yamlfile.Error: %[1]v", err)
		}
		for _, s := range sections {
			if order := taskOrder(s.entries); len(order) != len(s.entries) {
				t.Fatalf("taskOrder of %d entries = %q, want each entry once", len(s.entries), order)
			}
		}
		if !utf8.ValidString(text) {
			return
		}
		file, err := yaml.Marshal(nodeOf(map[string]any{"settings": map[string]any{text: text}}))
		if err == nil {
			sections, err = parse(file)
		}
		if err != nil {
			t.Fatalf("exporting and parsing = %v, want success for\n%s", err, file)
		}
		got, e := "", sections[0].entries[0]
		if err := yamlfile.Decode(e.Value, &got, "", time.UTC); err != nil || got != text || e.Key != text {
			t.Fatalf("a round trip of %q gives the key %q and the value %q (%v), want both unchanged", text, e.Key, got, err)
		}
	})
}

func TestEverySectionIsRecognizedInANodesFile(t *testing.T) {
	for _, section := range Sections() {
		if _, err := config.Load("usher.yaml", []byte(section+": {}")); err == nil || !strings.Contains(err.Error(), "cluster file") {
			t.Errorf("loading the section %s as a node's file gives %v, want an error that names the cluster file", section, err)
		}
	}
}

func TestUnknownSectionErrorNamesTheRightPlace(t *testing.T) {
	for key, want := range map[string]string{
		"engines": "each node's usher.yaml", "session": "the section settings", "door": "a node's own keys", "taks": "use one of providers",
	} {
		var fault *yamlfile.Error
		if _, err := parse([]byte(key + ": {}")); !errors.As(err, &fault) || !strings.Contains(fault.Next, want) {
			t.Errorf("parse of the section %s = %v, want the advice %q", key, err, want)
		}
	}
}
