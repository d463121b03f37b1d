package agent_test

import (
	"encoding/json"
	"errors"
	"flag"
	"io"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/ushercluster/usher/"

// layers is who may import whom: a package imports packages of lower layers only,
// with the exceptions of within. Siblings never import each other. This file is the only
// place that says so.
var layers = [][]string{
	0: { // vocabulary, and what could serve any program
		"fsm/peer", "agent/datadir", "agent/logs", "transport/rawio", "agent/door/proxyproto", "agent/backup", "agent/scrub", "agent/durable", "agent/internal/egress", "agent/internal/cadence", "agent/internal/deadline", "agent/scheduler/output", "agent/charset", "agent/content",
		"agent/internal/clientaddr", "agent/door/corpus", "agent/testtier", "fsm/seatoracle", "agent/oidc/oidctest", "agent/locale", "agent/ldap/ldaptest", "agent/kerberos/kerberostest", "agent/account", "agent/saml/samltest",
		"agent/engine/process",
	},
	1: {"fsm", "transport", "transport/memnet", "agent/api", "agent/door/http1", "agent/yamlfile", "agent/keypair", "agent/internal/inquiry", "agent/library/folder", "agent/library/archive", "agent/door/cookie", "agent/door/trunk"},
	2: { // parts that do not know each other
		"agent/placement", "agent/document", "agent/rules", "agent/grant", "agent/user", "agent/assertion", "agent/branding", "agent/membership", "agent/identity", "agent/config", "agent/license",
		"agent/engine", "agent/engine/builtin", "agent/internal/certs", "agent/qlikview", "agent/qliksense", "agent/taskspec", "agent/node",
		"agent/consensus", "agent/consensus/pulse", "agent/consensus/disk", "agent/consensus/crash",
		"agent/door/pass", "agent/oidc", "agent/ldap", "agent/kerberos", "agent/saml", "agent/forwardauth", "agent/password", "agent/door/upstream", "agent/door/tunnel", "agent/door/serve", "agent/door/h2", "agent/door/circuit",
		"agent/doctor", "agent/doctor/probe", "agent/figures", "agent/portal", "agent/access",
	},
	3: {"agent/vault", "agent/door", "agent/scheduler", "agent/rpc", "agent/license/seats", "agent/console", "agent/library"},
	4: {"agent/admin", "agent/autopilot", "agent/projection", "agent/scheduler/run", "agent/snapshot"},
	5: {"agent/setup"},
	6: {"agent/examiner"},
	7: {"agent"},
	8: {"cmd/usher", "agent/clustertest", "agent/clustertest/sim"},
}

// within are the arrows inside a layer: from a package to one that stands in it, or the reverse.
var within = map[string][]string{
	"transport/memnet":      {"transport"},
	"agent/engine/builtin":  {"agent/engine"},
	"agent/portal":          {"agent/branding"},
	"agent/consensus":       {"agent/consensus/pulse", "agent/consensus/disk", "agent/consensus/crash"},
	"agent/consensus/crash": {"agent/consensus/disk"},
	"agent/doctor/probe":    {"agent/doctor"},
}

// plain import the standard library alone, and of ours what lies below them.
var plain = []string{
	"agent/api", "fsm/peer", "fsm/seatoracle", "agent/door/http1", "agent/door/proxyproto", "agent/door/corpus", "agent/backup",
	"agent/durable", "agent/internal/egress", "agent/scheduler/output", "agent/qlikview", "agent/qliksense", "agent/content",
}

// forTests are packages that only tests import, and who else may.
var forTests = map[string][]string{
	"transport/memnet": {"agent/clustertest"}, "agent/door/corpus": nil, "agent/testtier": nil, "fsm/seatoracle": nil, "agent/oidc/oidctest": {"cmd/usher"}, "agent/ldap/ldaptest": nil, "agent/kerberos/kerberostest": nil, "agent/saml/samltest": nil,
}

// confined are libraries that one package alone may import.
var confined = map[string][]string{
	"github.com/hashicorp/memberlist":           {"agent/membership"},
	"github.com/hashicorp/raft":                 {"agent/consensus", "agent/consensus/disk", "fsm"},
	"github.com/hashicorp/raft-boltdb/v2":       {"agent/consensus/disk"},
	"github.com/hashicorp/raft-wal":             {"agent/consensus/disk"},
	"github.com/urfave/cli/v2":                  {"cmd/usher"},
	"github.com/expr-lang/expr":                 {"agent/rules"},
	"github.com/coreos/go-oidc/v3/oidc":         {"agent/oidc"},
	"golang.org/x/oauth2":                       {"agent/oidc"},
	"github.com/go-jose/go-jose/v4":             {"agent/user"},
	"github.com/go-ldap/ldap/v3":                {"agent/ldap", "agent/ldap/ldaptest"},
	"github.com/jcmturner/gokrb5/v8/iana/flags": {"agent/kerberos", "agent/kerberos/kerberostest"},
	"github.com/jcmturner/gokrb5/v8/keytab":     {"agent/kerberos/kerberostest"},
	"github.com/jcmturner/gokrb5/v8/messages":   {"agent/kerberos", "agent/kerberos/kerberostest"},
	"github.com/jcmturner/gokrb5/v8/types":      {"agent/kerberos", "agent/kerberos/kerberostest"},
	"github.com/crewjam/saml":                   {"agent/saml"},
	"github.com/russellhaering/goxmldsig":       {"agent/saml", "agent/saml/samltest"},
}

// unseen is what replicated code must not see: every server has to come to the same state.
var unseen = []string{"math/rand", "math/rand/v2", "crypto/rand", "os", "net", "net/http"}

func TestImportArrows(t *testing.T) {
	layer := map[string]int{}
	for n, names := range layers {
		for _, name := range names {
			layer[name] = n
		}
	}
	there := map[string]bool{}
	for _, p := range list(t) {
		name := strings.TrimPrefix(p.ImportPath, module)
		own, ok := layer[name]
		if !ok {
			if !strings.HasPrefix(name, "scripts/") {
				t.Errorf("%s has no layer: give it one here", name)
			}
			continue
		}
		there[name] = true
		for _, imp := range p.Imports {
			if users, ok := confined[imp]; ok && !slices.Contains(users, name) {
				t.Errorf("%s imports %s, which belongs to %v alone", name, imp, users)
			}
			if (name == "fsm" || name == "fsm/peer") && slices.Contains(unseen, imp) {
				t.Errorf("%s imports %s: replicas would differ", name, imp)
			}
			to, ours := strings.CutPrefix(imp, module)
			if !ours {
				if slices.Contains(plain, name) && strings.Contains(imp, ".") {
					t.Errorf("%s imports %s, not only the standard library", name, imp)
				}
				continue
			}
			if layer[to] >= own && !slices.Contains(within[name], to) {
				t.Errorf("%s (layer %d) imports %s (layer %d): arrows point down", name, own, to, layer[to])
			}
			if users, ok := forTests[to]; ok && !slices.Contains(users, name) {
				t.Errorf("%s imports %s, which is for tests", name, to)
			}
		}
	}
	for name := range layer {
		if !there[name] {
			t.Errorf("%s has a layer, and is not there", name)
		}
	}
}

// TestPackagesInTheManual holds the table of packages in docs/architecture.md to their own comments.
func TestPackagesInTheManual(t *testing.T) {
	const page, begin, end = "../docs/architecture.md", "<!-- packages: go test ./agent -run TestPackagesInTheManual -update -->\n", "<!-- end of packages -->"
	docs := map[string]string{}
	for _, p := range list(t) {
		docs[strings.TrimPrefix(p.ImportPath, module)] = p.Doc
	}
	var want strings.Builder
	want.WriteString("| package | |\n|---|---|\n")
	for _, names := range slices.Backward(layers) {
		for _, name := range names {
			text := docs[name]
			for _, begin := range []string{"Package " + path.Base(name) + " ", "Command " + path.Base(name) + " "} {
				text = strings.TrimPrefix(text, begin)
			}
			if text == "" {
				t.Errorf("package %s has no comment", name)
			}
			want.WriteString("| `" + name + "` | " + text + " |\n")
		}
	}
	b, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, ok := strings.Cut(string(b), begin)
	got, after, ended := strings.Cut(rest, end)
	switch {
	case !ok || !ended:
		t.Fatalf("%s has no place for the table", page)
	case flag.Lookup("update").Value.String() == "true":
		if err := os.WriteFile(page, []byte(before+begin+want.String()+end+after), 0o644); err != nil {
			t.Fatal(err)
		}
	case got != want.String():
		t.Errorf("%s: go test ./agent -run TestPackagesInTheManual -update writes the table anew", page)
	}
}

// TestNoModuleIsReplaced: with a replace, go install and whoever imports a package would build
// something else than we do, and go.sum would not vouch for it.
func TestNoModuleIsReplaced(t *testing.T) {
	out, err := exec.Command("go", "mod", "edit", "-json").Output()
	if err != nil {
		t.Fatalf("go mod edit: %v", err)
	}
	var mod struct {
		Module  struct{ Path string }
		Replace []struct{ Old, New struct{ Path string } }
	}
	if err := json.Unmarshal(out, &mod); err != nil {
		t.Fatal(err)
	}
	if mod.Module.Path+"/" != module {
		t.Fatalf("read the go.mod of %q", mod.Module.Path)
	}
	for _, r := range mod.Replace {
		t.Errorf("go.mod replaces %s by %s: use a released version of it", r.Old.Path, r.New.Path)
	}
}

// TestRequiredLibrariesAreLinked checks the libraries on which usher is specified to be built. An import in a test keeps
// a module in go.mod, but not in the binary.
func TestRequiredLibrariesAreLinked(t *testing.T) {
	cmd := exec.Command("go", "list", "-deps", "../cmd/usher")
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	for _, library := range []string{
		"github.com/hashicorp/memberlist", "github.com/hashicorp/raft", "github.com/hashicorp/raft-boltdb/v2",
		"github.com/rs/zerolog", "github.com/urfave/cli/v2",
	} {
		if !slices.Contains(strings.Fields(string(out)), library) {
			t.Errorf("usher does not link %s", library)
		}
	}
}

type pkg struct {
	ImportPath string
	Doc        string
	Imports    []string
}

func list(t *testing.T) []pkg {
	t.Helper()
	cmd := exec.Command("go", "list", "-json=ImportPath,Doc,Imports", "./...")
	cmd.Dir = ".." // A pattern of import paths would make go load, and possibly download, the whole module graph.
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var all []pkg
	dec := json.NewDecoder(strings.NewReader(string(out)))
	for {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
}
