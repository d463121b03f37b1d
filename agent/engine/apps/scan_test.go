package apps

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestNewOutputIsServedWithoutWaitingForATimer(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, reportConfig, "a/r.py", "code")
		archives := map[string]string{}
		for _, text := range []string{"one", "two"} {
			w.refresh(writes("output/index.html", text))
			archive, err := os.ReadFile(filepath.Join(w.o.Dir, "a", fsm.OutputFile))
			testkit.OK(w, err)
			archives[text] = string(archive)
		}
		w.page("u", "/a/")

		// Each arrival follows closely on the last scan. The agent announces a file while it still lists the folder as updating.
		for _, text := range []string{"one", "two", "one"} {
			w.write(fsm.OwnFolder+"/updating", "a\n", "a/"+fsm.OutputFile, archives[text])
			w.api("POST", "changed", "{}")
			w.wait(time.Millisecond)
			testkit.OK(w, os.Remove(filepath.Join(w.o.Dir, fsm.OwnFolder, "updating")))

			w.wait(200 * time.Millisecond)
			w.equal("the page after 200 ms", w.page("u", "/a/"), "200 "+text)
		}
	})
}
