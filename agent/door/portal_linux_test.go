package door

import (
	"testing"
	"time"
)

// BenchmarkGoalLargePortal checks that the portal page with 5,000 documents takes at most 100 ms of CPU time. It takes the
// fastest of ten pages, to reduce the effect of other work on the machine.
func BenchmarkGoalLargePortal(b *testing.B) {
	page, least := largePortal(b), time.Hour
	for range 10 {
		before := processorTime(b)
		page()
		least = min(least, processorTime(b)-before)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(least.Seconds()*1000, "cpu-ms/page")
	if least > 100*time.Millisecond {
		b.Errorf("a page with 5,000 documents takes %s; the goal is at most 100ms", least)
	}
}
