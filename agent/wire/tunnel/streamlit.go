package tunnel

import "bytes"

// ScriptObserver is an Observer of a WebSocket to Streamlit, which reports when it runs a page's script. The calls for one tunnel do not
// overlap.
type ScriptObserver interface {
	Observer
	Started(now int64)
	Finished(now int64) // is not called for a script that is interrupted to run again
}

// noteScript reads Streamlit's reports from a frame that has just ended with the bytes of tail. Each is a short message of Protocol Buffers,
// which is recognized by its last field unless it is compressed.
func (s *frameScanner) noteScript(tail []byte, to ScriptObserver, now int64) {
	const longest = 64
	if s.first != finBit|opBinary || s.second > longest {
		return
	}

	endsWith := func(field ...byte) bool { return bytes.HasSuffix(tail, field) }
	const statusChanged, isRunning, scriptFinished = 9<<3 | 2, 2 << 3, 6 << 3 // tags
	const succeeded, didNotCompile, fragmentSucceeded = 0, 1, 3
	switch {
	case endsWith(statusChanged, 2, isRunning, 1):
		to.Started(now)
	case endsWith(scriptFinished, succeeded), endsWith(scriptFinished, didNotCompile), endsWith(scriptFinished, fragmentSucceeded):
		to.Finished(now)
	}
}
