//go:build unix

package cluster

import (
	"bytes"
	"fmt"
	"strconv"
	"time"
)

// settings lists the duration settings that the writers use, which have no effect on a cluster without users. Adding microseconds
// to base yields unique values that are in range and in canonical form.
var settings = [...]struct {
	key  string
	base time.Duration
}{
	{"door.body_idle_timeout", 2 * time.Minute},
	{"door.head_timeout", 10 * time.Minute},
	{"door.websocket_idle", time.Hour},
	{"door.websocket_ping", time.Minute},
	{"engine.fail_after", time.Minute},
	{"session.idle_timeout", time.Hour},
	{"session.max_life", 20 * time.Hour},
}

// Keys is the number of settings that the writers change.
const Keys = len(settings)

// Setting returns the name of key k.
func Setting(k int) string { return settings[k].key }

// Value encodes seq, from 1 to 100,000,000, as a value for key k.
func Value(k int, seq int64) string {
	return (settings[k].base + time.Duration(seq)*time.Microsecond).String()
}

// SeqOf is the inverse of Value. It returns zero for the key's base value.
func SeqOf(k int, value string) (int64, error) {
	d, err := time.ParseDuration(value)
	if err != nil {
		return 0, fmt.Errorf("%s has a value that no writer wrote: %w", settings[k].key, err)
	}
	return int64((d - settings[k].base) / time.Microsecond), nil
}

// CheckSetting validates a response about key k and returns the revision that last changed the key. It avoids full JSON decoding,
// which would cost the client more than the response cost the agent.
func CheckSetting(a Reply, k int) (version uint64, err error) {
	if a.Status != 200 {
		return 0, &StatusError{Status: a.Status, Body: string(a.Body[:min(len(a.Body), 300)])}
	}
	if key, _ := field(a.Body, `"key":"`, '"'); key != settings[k].key {
		return 0, fmt.Errorf("asked for %s, answered %q", settings[k].key, a.Body)
	}
	if value, ok := field(a.Body, `"value":"`, '"'); !ok || value == "" || a.Index == 0 {
		return 0, fmt.Errorf("the response lacks a value or the revision: %q", a.Body)
	}
	text, ok := field(a.Body, `"modified":`, ',')
	if !ok {
		return 0, nil // never set
	}
	if version, err = strconv.ParseUint(text, 10, 64); err != nil {
		return 0, fmt.Errorf("read the row's revision: %w", err)
	}
	if version > a.Index {
		return 0, fmt.Errorf("the row changed at %d, after the revision %d that the response shows", version, a.Index)
	}
	return version, nil
}

// field returns the text in body between name and the next occurrence of the byte end, and whether both were found.
func field(body []byte, name string, end byte) (string, bool) {
	_, rest, ok := bytes.Cut(body, []byte(name))
	if !ok {
		return "", false
	}
	i := bytes.IndexByte(rest, end)
	if i < 0 {
		return "", false
	}
	return string(rest[:i]), true
}

// StatusError is a response with a status other than 200.
type StatusError struct {
	Status int
	Body   string
}

func (e *StatusError) Error() string { return fmt.Sprintf("answered %d: %s", e.Status, e.Body) }

// Write is one attempt to write a key. Its times are in nanoseconds on a common clock.
type Write struct {
	Key     int
	Seq     int64  // the written value, unique among all writes
	Began   int64  // before it was sent
	Ended   int64  // time of the acknowledgment; zero if the outcome is unknown
	Version uint64 // at least this version of the key was acknowledged
}

// Final is a key's value and version at the end of a run.
type Final struct {
	Seq     int64
	Version uint64
}

// Lost returns an error if the final values show that an acknowledged write was lost. final[k] belongs to key k. Keys that were
// never written are ignored.
//
// An atomic register may end with a write v only if no other acknowledged write began after v was acknowledged. A write with an
// unknown outcome may take effect at any time after it began, so it may always be the last one. Comparing versions checks the same
// property without relying on clocks.
func Lost(writes []Write, final []Final) error {
	last := make([]*Write, len(final))   // the acknowledged write that began last
	holds := make([]*Write, len(final))  // the write that the key ended with
	newest := make([]*Write, len(final)) // the acknowledged write with the highest version
	tried := make([]bool, len(final))
	for i := range writes {
		w := &writes[i]
		k := w.Key
		tried[k] = true
		if w.Seq == final[k].Seq {
			holds[k] = w
		}
		if w.Ended == 0 {
			continue
		}
		if last[k] == nil || w.Began > last[k].Began {
			last[k] = w
		}
		if newest[k] == nil || w.Version > newest[k].Version {
			newest[k] = w
		}
	}
	for k := range final {
		switch {
		case !tried[k] || last[k] == nil && holds[k] == nil: // nothing was acknowledged, so nothing can be lost
		case holds[k] == nil:
			return fmt.Errorf("key %d ended with %d, which nobody wrote", k, final[k].Seq)
		case last[k] != nil && holds[k].Ended != 0 && holds[k].Ended < last[k].Began:
			return fmt.Errorf("key %d ended with %d, although %d was begun after that was acknowledged, and was acknowledged",
				k, final[k].Seq, last[k].Seq)
		case newest[k] != nil && final[k].Version < newest[k].Version:
			return fmt.Errorf("key %d ended with version %d, although version %d (%d) was acknowledged",
				k, final[k].Version, newest[k].Version, newest[k].Seq)
		}
	}
	return nil
}
