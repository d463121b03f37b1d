package scheduler

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"

	"github.com/ushercluster/usher/fsm"
)

// ZoneOf returns the time zone in which a task's program runs, or "" for UTC. A task without a zone has that of the tasks that start it, if
// they agree, so that a chain has one date. Schedules and blackout windows use only the task's own zone.
func ZoneOf(v fsm.View, t *fsm.Task) string { return zoneOf(v, t, map[string]string{}) }

// zoneOf is ZoneOf with a cache by task, because many paths can lead to the same predecessor.
func zoneOf(v fsm.View, t *fsm.Task, known map[string]string) string {
	if zone, ok := known[t.Name]; ok || t.Zone != "" {
		return cmp.Or(t.Zone, zone)
	}
	agreed := ""
	for i, name := range t.Upstream() {
		zone := zoneOf(v, cmp.Or(v.Task(name), &fsm.Task{}), known)
		if i > 0 && zone != agreed {
			agreed = ""
			break
		}
		agreed = zone
	}
	known[t.Name] = agreed
	return agreed
}

// LacksZoneFile reports whether this machine has no file for a time zone. usher has its own database, but a program would then silently
// run in UTC. On Windows, programs get the zone's name only for information.
func LacksZoneFile(zone string) bool {
	if zone == "" || zone == "UTC" || runtime.GOOS == "windows" {
		return false
	}

	_, err := os.Stat(filepath.Join(cmp.Or(os.Getenv("TZDIR"), "/usr/share/zoneinfo"), zone))
	return errors.Is(err, fs.ErrNotExist)
}
