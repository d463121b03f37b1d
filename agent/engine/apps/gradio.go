package apps

import (
	"net/http"
	"strings"
)

// One call of a Gradio app takes several requests, which only the process of the first one understands:
//
//	POST upload (optional) -> POST call/NAME or queue/join -> GET call/NAME/ID or queue/data -> GET file=PATH (optional)

// gradioStep is the part that a request has in such a call.
type gradioStep int

const (
	noStep gradioStep = iota
	uploads
	beginsCall
	readsOne  // the result of one call
	readsAll  // the results of all calls of the client
	followsUp // any other request about an earlier call
)

// gradioStepOf classifies a request to an app of the given kind. Any kind can have Gradio mounted below a path.
func gradioStepOf(kind, method, path string) gradioStep {
	_, call, found := strings.Cut(path, "/gradio_api/")
	if !found && kind == "gradio" { // Versions before 5 have no prefix.
		call = strings.TrimPrefix(path, "/")
	}

	switch isCall := strings.HasPrefix(call, "call/"); {
	case call == "upload":
		return uploads
	case call == "queue/join", isCall && method == http.MethodPost:
		return beginsCall
	case isCall:
		return readsOne
	case call == "queue/data":
		return readsAll
	case call == "cancel", strings.HasPrefix(call, "file="), strings.HasPrefix(call, "stream/"):
		return followsUp
	}
	return noStep
}

func (s gradioStep) opensCall() bool { return s == uploads || s == beginsCall }

// continuesCall reports whether a step makes sense only at the process of the previous one.
func (s gradioStep) continuesCall() bool { return s == readsOne || s == readsAll || s == followsUp }

// gradioCalls is the progress of one session's calls.
type gradioCalls struct {
	hasBegun bool // it has made a call
	uploaded bool // a file waits for its call
	begun    int  // calls whose results have not been read
}

func (c gradioCalls) isUnfinished() bool { return c.uploaded || c.begun > 0 }

// after returns the progress after a step. One that opens a call counts when it begins, and any other when it has ended.
func (c gradioCalls) after(step gradioStep) gradioCalls {
	switch step {
	case uploads:
		c = gradioCalls{hasBegun: true, uploaded: true, begun: c.begun}
	case beginsCall:
		c = gradioCalls{hasBegun: true, begun: c.begun + 1}
	case readsOne:
		c.begun = max(c.begun-1, 0)
	case readsAll:
		c.begun = 0
	default:
	}
	return c
}
