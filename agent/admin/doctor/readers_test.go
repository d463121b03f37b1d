package doctor

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestOtherReadersOfDataDirectoryAreReported(t *testing.T) {
	readers := []Reader{{`C:\d`, "backup", "S-9", false}, {`C:\o'd`, "Benutzer", "S-1-5-32-545", true}}
	for n, want := range []api.Line{
		{Verdict: api.VerdictOK}, {Verdict: api.VerdictWarning, Next: "'*S-9'"},
		{Verdict: api.VerdictFailed, Next: `icacls 'C:\o''d' /remove:g '*S-1-5-32-545'`},
	} {
		got := directory(Facts{Dir: &Dir{Mode: 0o777, HasACL: true, Readers: readers[:n]}})[0]
		if got.Verdict != want.Verdict || !strings.Contains(got.Next, want.Next) || strings.Contains(got.Seen, "mode") {
			t.Errorf("directory with %d readers = %+v, want %s with %q, and no mention of the mode", n, got, want.Verdict, want.Next)
		}
	}
}
