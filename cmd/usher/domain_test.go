package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm"
)

const initWithDomain = "init --start --apps --domain Corp.internal."

// acceptDomain makes the agent accept the requests of init --domain.
func (p *packaged) acceptDomain() {
	var ca api.PrivateCA
	ca.Root.Fingerprint = "AB:CD"
	p.agent.on("POST /v1/ca/doors/corp.internal", ca)
	p.agent.on("GET /v1/apps", api.Apps{})
	p.agent.on("PUT /v1/libraries/apps", api.Library{})
	p.agent.on("PUT /v1/applications/apps", api.Application{})
	p.agent.on("PUT /v1/settings/api.host", api.Setting{})
	p.agent.on("GET /v1/certificates", api.List[api.DoorCertificate]{Items: []api.DoorCertificate{
		{Name: "apps.corp.internal"}, {Name: "admin.corp.internal"},
	}})
}

func TestInitWithADomainServesAppsAndTheConsole(t *testing.T) {
	p := newPackaged(t, "")
	p.acceptDomain()
	p.expect(t, initWithDomain, 0, "AB:CD")
	commandtest.Golden(t, "domain.txt", strings.ReplaceAll(p.Out.String(), p.dir, "/data"))
	expectParts(t, "the requests", p.agent.requests(), []string{
		"PUT /v1/libraries/apps", `"hosts":["apps.corp.internal"]`, `"door.https":"true"`, `api.host {"value":"admin.corp.internal"}`,
	}, nil)
}

func TestFailedPartOfADomainSaysWhatExistsAndHowToContinue(t *testing.T) {
	p := newPackaged(t, "")
	p.acceptDomain()
	p.agent.on("PUT /v1/applications/apps", refused(409, api.CodeConflict, "the cause", ""))
	p.expect(t, initWithDomain, command.ExitFailed, "the private CA, the library apps, but not the application apps", "the cause",
		"app deploy DIR --host apps.corp.internal --https", "It asks for this join token", "AB:CD")
}

func TestAppsOfAnEarlierClusterAreSetAsideBeforeTheEngineStarts(t *testing.T) {
	const join, ranApps = "join --start --apps 10.0.0.1", "engines: ['apps=http://127.0.0.1:3900']"
	library := api.Library{Name: "apps", Row: api.Row{Created: 7}, At: time.Unix(1e9, 0)}
	marker := func(born time.Time) string { return fmt.Sprintf(`{"id": 7, "born": %d}`, fsm.StampOf(born)) }
	own, foreign := marker(library.At), marker(library.At.Add(-time.Hour))
	for name, tt := range map[string]struct {
		line, file, marker string
		library            api.Library
		aside              bool
	}{
		"a new cluster":                    {initWithDomain, "", foreign, library, true},
		"a new node":                       {join, "", foreign, library, true},
		"a new node that has the engine":   {"join --start 10.0.0.1", ranApps, foreign, library, true},
		"a new node with copied apps":      {join, "", "", library, true},
		"a node that begins to run apps":   {"service start --apps", "", foreign, library, true},
		"a node that rejoins":              {join, "", own, library, false},
		"a node that has lost its marker":  {"service start --apps", ranApps, "", library, false},
		"a cluster that has no library":    {join, "", foreign, api.Library{Name: "other"}, false},
		"a new node that does not run any": {"join --start 10.0.0.1", "", foreign, library, false},
	} {
		p := newPackaged(t, tt.file)
		p.acceptDomain()
		p.machine.has = strings.HasPrefix(tt.line, "service")
		p.agent.on("GET /v1/libraries", api.List[api.Library]{Items: []api.Library{tt.library}})
		for _, dir := range []string{".usher", "payroll"} {
			testkit.OK(t, os.MkdirAll(filepath.Join(p.host.AppsFolder, dir), 0o700))
		}
		commandtest.PutFile(t, filepath.Join(p.host.AppsFolder, ".usher", "library"), tt.marker, 0o600)
		p.expect(t, tt.line, 0, "<start usher>")
		moved, _ := filepath.Glob(filepath.Join(p.host.AppsFolder+".before-*", "payroll"))
		if warned := strings.Contains(p.Err.String(), "none is served"); (len(moved) == 1) != tt.aside || warned != tt.aside {
			t.Errorf("%s: set aside %v and said %q, want both: %t", name, moved, &p.Err, tt.aside)
		}
		if _, after, _ := strings.Cut(p.managed, "<start usher-apps>"); strings.Contains(after, "<stop") {
			t.Errorf("%s: %s, want the engine to start only after the check", name, p.managed)
		}
	}
}

func TestStartingOverAlsoSetsStoredCopiesAndDataAside(t *testing.T) {
	p := newPackaged(t, "")
	p.acceptDomain()
	data, copies := filepath.Join(filepath.Dir(p.host.AppsFolder), "app-data"), filepath.Join(p.host.AppsState, "app-versions")
	for dir, entry := range map[string]string{p.host.AppsFolder: "lost+found", data: ".usher", copies: "1-abc-payroll"} {
		testkit.OK(t, os.MkdirAll(filepath.Join(dir, entry), 0o700))
	}
	commandtest.PutFile(t, filepath.Join(data, ".usher", "library"), `{"id": 8}`, 0o600)
	p.expect(t, initWithDomain, 0, "none is served")
	for dir, want := range map[string]int{p.host.AppsFolder: 0, data: 1, copies: 1} {
		if moved, _ := filepath.Glob(dir + ".before-*"); len(moved) != want {
			t.Errorf("%s was renamed to %v, want %d such folders", dir, moved, want)
		}
	}
}

func TestEngineStaysDisabledWhileItMayHaveAnEarlierClustersApps(t *testing.T) {
	for cause, libraries := range map[string]any{
		"move all its files away": api.List[api.Library]{Items: []api.Library{{Name: "apps"}}},
		"the cause":               refused(409, api.CodeConflict, "the cause", ""),
	} {
		p := newPackaged(t, "")
		p.agent.on("GET /v1/libraries", libraries)
		p.host.AppsFolder = filepath.Join(t.TempDir(), strings.Repeat("a", 250)) // The name has no room for a suffix.
		testkit.OK(t, os.MkdirAll(filepath.Join(p.host.AppsFolder, "payroll"), 0o700))
		p.expect(t, "join --start --apps 10.0.0.1", command.ExitFailed, cause, "<disable usher-apps>", "stays disabled")
	}
}

func TestJoinWarnsIfThePortForHTTPSIsTaken(t *testing.T) {
	p := newPackaged(t, "")
	p.busy = ":443"
	p.expect(t, "join --start --apps 10.0.0.1", 0, "another program listens on :443")
}
