package door

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/testtier"
)

// TestLargePortalIsQuick: the page with 5,000 documents takes less than 100 ms. Time of the processor counts, and the least of several
// pages, so that it does not matter what else the machine does.
func TestLargePortalIsQuick(t *testing.T) {
	testtier.Slow(t, "the race detector takes ten times as long")
	page, least := largePortal(t), time.Hour
	for range 10 {
		before := processorTime(t)
		page()
		least = min(least, processorTime(t)-before)
	}
	if t.Logf("%s for a page", least); least > 100*time.Millisecond {
		t.Errorf("a page with 5,000 documents takes %s", least)
	}
}
