package library

import (
	"errors"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
)

func TestUploadWaitsForAReplicaThatIsBeingOpened(t *testing.T) {
	for takes, want := range map[time.Duration]error{time.Second: nil, time.Minute: ErrOpening} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1)
			m := c.machine(1)
			m.opening = func(folder.Config) { time.Sleep(takes) }
			m.start(c)

			if _, err := m.publish("a.csv", "north"); !errors.Is(err, want) {
				t.Errorf("an upload to a folder that opens in %s ends with %v, want %v", takes, err, want)
			}
		})
	}
}
