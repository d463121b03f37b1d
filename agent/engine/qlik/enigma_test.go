package qlik

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine/qlik/qliktest"
	"github.com/ushercluster/usher/transport"
)

// This keeps the driver and the mock from sharing a misreading of the protocol. Qlik's enigma.js reloads apps in the mock,
// and Qlik's schema decodes the driver's requests.
func TestDriverAndMockAgreeWithQliksOwnClient(t *testing.T) {
	testtier.E2E(t, "installs enigma.js with npm")
	if _, err := exec.LookPath("npm"); err != nil {
		t.Skip("npm is not installed")
	}
	var calls record[qliktest.Call]
	bubble(t, "driver", func(t *testing.T) {
		d := newSense(t, enginePort, &qliktest.Engine{OnCall: calls.add})
		mentions(t, reload(t, d, "sales", 0)+reload(t, d, "endless", progressEvery/2), "OK…aborted")
	})
	requests, err := json.Marshal(calls.all())
	testkit.OK(t, err)

	site, dir := qliktest.NewSite(t), t.TempDir()
	ln := qliktest.Serve(t, transport.System{}, "127.0.0.1:0", site.TLS, &qliktest.Engine{})
	testkit.OK(t, os.CopyFS(dir, os.DirFS("testdata/enigma")))
	for _, cmd := range []*exec.Cmd{
		exec.CommandContext(t.Context(), "npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"),
		exec.CommandContext(t.Context(), "node", "engine.test.js", ln.Addr().String(), site.Dir),
	} {
		cmd.Dir, cmd.Stdin = dir, bytes.NewReader(requests)
		out, err := cmd.CombinedOutput()
		t.Logf("%s", out)
		testkit.OK(t, err)
	}
}
