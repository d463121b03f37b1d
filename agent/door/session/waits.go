package session

import (
	"time"

	"github.com/ushercluster/usher/agent/placement"
)

// Replied implements tunnel.Observer. A late message from the engine does not count as a reply, because some messages, such as
// heartbeats, get no reply at all.
func (e *LocalEngine) Replied(previous, asked, now int64) {
	e.Work.noteResponse()
	e.Work.Resumed(time.Duration(asked - previous))
	if now-asked <= int64(placement.LongestWait) {
		e.Work.Waited(asked, now)
		e.Recent.Messages.Record(time.Duration(now - asked))
	}
}

// Scripts measures the waits on one WebSocket to Streamlit, which acknowledges each message at once, and then runs the page's script. It
// is not safe for concurrent use.
type Scripts struct {
	Engine *LocalEngine

	asked int64 // when the user sent the latest message; 0 if a script has finished since
	began int64 // when the meter began to count the running script; 0 if it counts none

	// haveEnds is false until a script has finished, because a page's script may loop forever.
	haveEnds bool
}

// Replied implements tunnel.Observer.
func (s *Scripts) Replied(previous, asked, _ int64) {
	s.Engine.Work.noteResponse()
	s.Engine.Work.Resumed(time.Duration(asked - previous))
	s.asked = asked
}

// Started implements tunnel.ScriptObserver. Counting from here shows the load while the user waits, and not only afterward.
func (s *Scripts) Started(now int64) {
	if s.haveEnds && s.began == 0 {
		s.began = now
		s.Engine.Work.Begin(now)
	}
}

// Finished implements tunnel.ScriptObserver.
func (s *Scripts) Finished(now int64) {
	if s.asked != 0 {
		s.Engine.Recent.Messages.Record(time.Duration(now - s.asked))
	}
	if s.asked != 0 && s.began == 0 {
		s.Engine.Work.Waited(s.asked, now)
	}

	s.haveEnds = true
	s.Stop(now)
}

// Stop ends the current wait, if there is one. It must be called when the WebSocket has ended.
func (s *Scripts) Stop(now int64) {
	if s.began != 0 {
		s.Engine.Work.EndWork(s.began, now)
	}
	s.asked, s.began = 0, 0
}
