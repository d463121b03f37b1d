package logarchive

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

const (
	keptOutput = 64 << 10 // bytes of an attempt's output that are kept, which is as much as a live node returns
	finished   = -1       // the position of an attempt whose output is complete
)

// chunk is a part of the output of an attempt. From and Next are byte offsets in that output.
type chunk struct {
	Run   string `json:"run"`
	Fence uint64 `json:"fence"`
	From  int64  `json:"from"`
	Next  int64  `json:"next"`
	Done  bool   `json:"done,omitempty"`
	Text  string `json:"text"`
}

// collectOutput spools the new output of this node's attempts, except for those that ended before since.
func (w *Writer) collectOutput(v fsm.View, since time.Time) error {
	next := map[uint64]int64{}
	var lines []byte
	var errs []error
	for _, t := range v.Tasks() {
		for _, o := range v.Occurrences(t.Name) {
			for _, a := range append(slices.Clip(o.History), fsm.Attempt{Node: o.Node, Fence: o.Fence, Ended: o.Ended}) {
				if _, seen := next[a.Fence]; seen || a.Node != w.Self || a.Ended != 0 && a.Ended.Time().Before(since) {
					continue
				}
				line, at, err := w.newOutput(fsm.OccurrenceID{Task: o.Task, Due: o.Due}, a)
				lines, next[a.Fence], errs = append(lines, line...), at, append(errs, err)
			}
		}
	}
	if err := w.spool.add(Tasks, w.hour(), lines); err != nil {
		return err
	}
	w.read.Outputs = next
	return errors.Join(errs...)
}

// newOutput returns a line with an attempt's new output, if it has any, and the position after it.
func (w *Writer) newOutput(run fsm.OccurrenceID, a fsm.Attempt) (line []byte, next int64, err error) {
	if next = w.read.Outputs[a.Fence]; next == finished {
		return nil, next, nil
	}
	p, err := w.Output(a.Fence, next)
	if errors.Is(err, fs.ErrNotExist) { // The attempt has printed nothing.
		p, err = api.OutputPage{From: next, Done: a.Ended != 0}, nil
	}
	if err != nil {
		return nil, finished, err
	}
	p.Done = p.Done && a.Ended != 0 // Until the attempt ends, the agent may add notes about its files.
	for i := max(0, len(p.Text)-utf8.UTFMax); i < len(p.Text) && !p.Done; i++ {
		if !utf8.FullRune(p.Text[i:]) { // Leave an incomplete last character for the next chunk, because JSON cannot hold it.
			p.Text = p.Text[:i]
		}
	}
	if len(p.Text) == 0 && !p.Done {
		return nil, next, nil
	}
	next = p.From + int64(len(p.Text))
	if line = jsonLine(chunk{run.String(), a.Fence, p.From, next, p.Done, string(p.Text)}); p.Done {
		next = finished
	}
	return line, next, nil
}

// Output returns the archived output of an attempt of o from a byte offset, or fs.ErrNotExist. The page is done if the archive has
// the output's end.
func Output(ctx context.Context, files Opener, all []File, o *fsm.Occurrence, fence uint64, from int64) (api.OutputPage, error) {
	var p api.OutputPage
	run, missing := fsm.OccurrenceID{Task: o.Task, Due: o.Due}.String(), fs.ErrNotExist
	for _, f := range all {
		// The fence is the revision at which the attempt was claimed, so older files cannot hold its output.
		if f.Revision < fence || p.Done {
			continue
		}
		text, err := f.Read(ctx, files)
		if err != nil {
			return p, err
		}
		for line := range bytes.Lines(text) {
			var c chunk
			if json.Unmarshal(line, &c) == nil && c.Fence == fence && c.Run == run {
				p, missing = c.addTo(p), nil
			}
		}
	}
	if from > p.From {
		p.Text = p.Text[max(0, int64(len(p.Text))-max(0, p.Next-from)):]
		p.From, p.Next = from, max(from, p.Next)
	}
	return p, missing
}

// addTo appends the chunk to a page. Chunks overlap if the writer crashed before it saved its position.
func (c chunk) addTo(p api.OutputPage) api.OutputPage {
	if c.From > p.Next || c.From <= p.From { // Start a new page if the chunk follows a gap, or begins no later than the page does.
		p = api.OutputPage{From: c.From, Next: c.From}
	}
	p.Text = append(p.Text[:max(0, int64(len(p.Text))-(p.Next-c.From))], c.Text...)
	p.Next, p.Done = c.Next, c.Done
	if over := len(p.Text) - keptOutput; over > 0 {
		p.Text, p.From = p.Text[over:], max(p.From, p.Next-keptOutput)
	}
	return p
}
