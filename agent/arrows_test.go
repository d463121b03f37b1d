package agent_test

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

const module = "github.com/ushercluster/usher/"

// layers states which folder may import which. A package may import packages of its own folder and of lower layers.
// For example, the door cannot import the cluster, so it keeps serving users without a quorum.
var layers = [][]string{
	{"fsm", "agent/base"},
	{"transport", "agent/api"},
	{"agent/auth", "agent/license", "agent/placement", "agent/wire"},
	{"agent/node"},
	{"agent/door", "agent/engine", "agent/library"},
	{"agent/scheduler"},
	{"agent/cluster", "agent/projection"},
	{"agent/admin"},
	{"agent"},
	{"cmd", "agent/clustertest"},
	{"scripts"},
}

// folderOf returns the entry of layers that a package belongs to.
func folderOf(name string) string {
	parts := strings.Split(name, "/")
	if parts[0] == "agent" && len(parts) > 1 {
		return "agent/" + parts[1]
	}
	return parts[0]
}

// plain lists the packages that may not import third-party modules.
var plain = []string{
	"agent/api", "agent/base/durable", "agent/base/egress", "agent/cluster/backup", "agent/library/content", "agent/scheduler/output",
	"agent/wire/http1", "agent/wire/proxyproto", "agent/wire/wiretest", "fsm/peer", "fsm/unicode15", "fsm/internal/seatoracle",
	"cmd/usher/internal/migrate/qlikview", "cmd/usher/internal/migrate/qliksense",
}

// forTests maps each package that is meant for tests to the other packages or folders that may import it.
var forTests = map[string][]string{
	"transport/memnet": {"agent/clustertest"}, "agent/auth/oidc/oidctest": {"cmd/usher/internal/demo"},
	"agent/auth/ldap/ldaptest": nil, "agent/auth/kerberos/kerberostest": nil, "agent/auth/saml/samltest": nil,
	"agent/wire/wiretest": nil, "agent/base/testtier": nil, "fsm/internal/seatoracle": nil,
	"agent/admin/internal/statetest": nil, "agent/base/mail/mailtest": nil, "cmd/usher/internal/command/commandtest": nil,
	"agent/engine/qlik/qliktest": nil,
	"agent/base/testkit": {
		"cmd/usher/internal/command/commandtest", "agent/engine/qlik/qliktest", "agent/clustertest",
		"agent/auth/ldap/ldaptest", "agent/base/mail/mailtest",
	},
}

// confined maps a library to the only packages or folders that may import it.
var confined = map[string][]string{
	"github.com/hashicorp/memberlist":           {"agent/cluster/membership"},
	"github.com/hashicorp/raft":                 {"agent/cluster/consensus", "agent/cluster/consensus/disk", "fsm"},
	"github.com/hashicorp/raft-boltdb/v2":       {"agent/cluster/consensus/disk"},
	"github.com/hashicorp/raft-wal":             {"agent/cluster/consensus/disk"},
	"github.com/urfave/cli/v2":                  {"cmd"},
	"github.com/expr-lang/expr":                 {"agent/placement/rules"},
	"github.com/mholt/acmez/v3":                 {"agent/cluster/doorcerts"},
	"software.sslmate.com/src/go-pkcs12":        {"agent/base/keypair"},
	"github.com/coreos/go-oidc/v3/oidc":         {"agent/auth/oidc"},
	"golang.org/x/oauth2":                       {"agent/auth/oidc"},
	"github.com/go-jose/go-jose/v4":             {"agent/auth/user"},
	"github.com/go-ldap/ldap/v3":                {"agent/auth/ldap", "agent/auth/ldap/ldaptest"},
	"github.com/jcmturner/gokrb5/v8/iana/flags": {"agent/auth/kerberos", "agent/auth/kerberos/kerberostest"},
	"github.com/jcmturner/gokrb5/v8/keytab":     {"agent/auth/kerberos/kerberostest"},
	"github.com/jcmturner/gokrb5/v8/messages":   {"agent/auth/kerberos", "agent/auth/kerberos/kerberostest"},
	"github.com/jcmturner/gokrb5/v8/types":      {"agent/auth/kerberos", "agent/auth/kerberos/kerberostest"},
	"github.com/crewjam/saml":                   {"agent/auth/saml"},
	"github.com/russellhaering/goxmldsig":       {"agent/auth/saml", "agent/auth/saml/samltest"},
}

// nondeterministic lists imports that could make replicas reach different states.
var nondeterministic = []string{"math/rand", "math/rand/v2", "crypto/rand", "os", "net", "net/http"}

func TestPackagesImportOnlyWhatTheirLayerAllows(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	layer := map[string]int{}
	for n, names := range layers {
		for _, name := range names {
			layer[name] = n
		}
	}
	there := map[string]bool{}
	for _, p := range list(t) {
		name := strings.TrimPrefix(p.ImportPath, module)
		folder := folderOf(name)
		own, ok := layer[folder]
		if !ok {
			t.Errorf("%s has no layer; add it to layers", folder)
		}
		if there[folder] = true; !ok || folder == "scripts" {
			continue
		}
		for _, imp := range p.Imports {
			if users, ok := confined[imp]; ok && !slices.Contains(users, name) && !slices.Contains(users, folder) {
				t.Errorf("%s imports %s, which only %v may import", name, imp, users)
			}
			if folder == "fsm" && slices.Contains(nondeterministic, imp) {
				t.Errorf("%s imports %s: replicas would differ", name, imp)
			}
			to, ours := strings.CutPrefix(imp, module)
			if !ours {
				if slices.Contains(plain, name) && strings.Contains(imp, ".") {
					t.Errorf("%s imports %s, not only the standard library", name, imp)
				}
				continue
			}
			if other := folderOf(to); other != folder && layer[other] >= own {
				t.Errorf("%s (layer %d) imports %s (layer %d), want only imports from lower layers", name, own, to, layer[other])
			}
			if users, ok := forTests[to]; ok && !slices.Contains(users, name) && !slices.Contains(users, folder) {
				t.Errorf("%s imports %s, which is for tests", name, to)
			}
		}
	}
	for name := range layer {
		if !there[name] {
			t.Errorf("layers lists %s, which has no packages", name)
		}
	}
}

func TestArchitecturePageDescribesEveryFolder(t *testing.T) {
	page, err := os.ReadFile("../docs/dev/architecture.md")
	testkit.OK(t, err)
	for _, folder := range slices.Concat(layers...) {
		if !strings.Contains(string(page), "| `"+folder+"` |") {
			t.Errorf("the table of folders in docs/dev/architecture.md lacks %s", folder)
		}
	}
}

// TestGoModHasNoReplaceDirective checks that go install and other modules build the same code that we test.
func TestGoModHasNoReplaceDirective(t *testing.T) {
	out, err := exec.Command("go", "mod", "edit", "-json").Output()
	if err != nil {
		t.Fatalf("go mod edit: %v", err)
	}
	var mod struct {
		Module  struct{ Path string }
		Replace []struct{ Old, New struct{ Path string } }
	}
	testkit.OK(t, json.Unmarshal(out, &mod))
	if mod.Module.Path+"/" != module {
		t.Fatalf("read the go.mod of %q, want that of %s", mod.Module.Path, module)
	}
	for _, r := range mod.Replace {
		t.Errorf("go.mod replaces %s by %s: use a released version of it", r.Old.Path, r.New.Path)
	}
}

// TestBinaryImportsRequiredGoModules checks the libraries on which usher is specified to be built. An import in a test keeps
// a module in go.mod, but not in the binary.
func TestBinaryImportsRequiredGoModules(t *testing.T) {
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
	Imports    []string
}

func list(t *testing.T) []pkg {
	t.Helper()
	cmd := exec.Command("go", "list", "-json=ImportPath,Imports", "./...")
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
