package run

import (
	"context"
	"errors"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestTurnsForgetADocumentAfterItsLastReload(t *testing.T) {
	var all turns
	end, err := all.take(t.Context(), "e", "sales")
	testkit.OK(t, err)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := all.take(canceled, "e", "sales"); !errors.Is(err, context.Canceled) || len(all.queues) != 1 {
		t.Errorf("a canceled wait ended with %v and left %d queues, want the cancellation and the running reload's queue", err, len(all.queues))
	}
	if end(); len(all.queues) != 0 {
		t.Errorf("%d queues remain after the last reload, want none", len(all.queues))
	}
}
