package safeguard

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func TestOnlyProgramsThatAffectPeoplesChangesGetANote(t *testing.T) {
	libraries := []api.Library{{Name: "output"}, {Name: "share"}}
	if got := EffectOnPeople(nil, libraries); got != "" {
		t.Errorf("without a writable library, the note is %q, want none", got)
	}

	libraries[1].Mode = fsm.ModeFolder
	for writes, want := range map[string]string{"": "holds back", "output/* share/a": "undoes", "output/*": "", "direct": "", "none": ""} {
		if got := EffectOnPeople(strings.Fields(writes), libraries); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("with --writes %q, the note is %q, want %q", writes, got, want)
		}
	}
}
