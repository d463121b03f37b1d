package history

import "time"

// Kind is the type of an operation.
type Kind string

// Kinds of operations. Lost and Back are markers for the start and end of a fault on a node.
const (
	Write         Kind = "write"
	CompareAndSet Kind = "compare-and-set"
	Read          Kind = "read"
	StaleRead     Kind = "stale read"
	Task          Kind = "task"    // a request for a manual run
	Request       Kind = "request" // of a session, at a door
	Message       Kind = "message" // over a session's WebSocket, or the opening of one
	Put           Kind = "put"     // publishes a set of library files atomically
	Delete        Kind = "delete"  // deletes a set of library files atomically
	FileRead      Kind = "file read"
	FolderRead    Kind = "folder read" // reads a file directly from a node's folder
	Lost          Kind = "lost"
	Back          Kind = "back"
)

// Kinds returns all kinds except the markers Lost and Back.
func Kinds() []Kind {
	return []Kind{Write, CompareAndSet, Read, StaleRead, Task, Request, Message, Put, Delete, FileRead, FolderRead}
}

// Outcome says whether an operation succeeded, was refused, or has an unknown result, as far as its client knows.
type Outcome string

// A refused operation has not happened and never will. One with an unknown outcome may have happened, or may happen at any later time.
const (
	OK      Outcome = "ok"
	Refused Outcome = "refused"
	Unknown Outcome = "unknown"
)

// Precondition is the Detail of a compare-and-set that was rejected because the row had changed. Unlike other rejections, it
// reveals something about the state.
const Precondition = "precondition"

// Opened is the Detail of a message that was the opening of a WebSocket.
const Opened = "opened"

// Op is one attempt at an operation. Its kind determines which fields are set:
//
//	write            Key, Value; Revision: the row's. If the response already showed a later
//	                 write, Revision is 0 and Index is that write's revision
//	compare-and-set  the same; Expected: the revision that the row had to have
//	read             Key, Value, Revision of the returned row; Index: the state's revision
//	stale read       the same; Stale: the response was labeled as stale
//	task             Key: the task; Value: the ID of the new occurrence
//	request          Key: the session's number; Node: the door; Value: the node whose engine
//	                 responded; Owner: the session's previous node
//	message          the same. If the WebSocket broke, Begin is the time of its last reply, and
//	                 Sent is when the user sent the unanswered message or noticed the break
//	put              Key: the space-separated paths; Value: identifies their content; Revision
//	delete           Key; Revision
//	file read        Key: the path; Value: identifies the content, "" for no file; Revision: the version's
//	folder read      Key, Value
//	lost, back       Node; Begin
type Op struct {
	Client   int           `json:"c"`
	Kind     Kind          `json:"k"`
	Node     string        `json:"n,omitempty"` // the node that received the request
	Key      string        `json:"key,omitempty"`
	Value    string        `json:"v,omitempty"`
	Owner    string        `json:"own,omitempty"`
	Expected uint64        `json:"exp,omitempty"`
	Revision uint64        `json:"rev,omitempty"`
	Index    uint64        `json:"idx,omitempty"`
	Stale    bool          `json:"stale,omitempty"`
	Begin    time.Duration `json:"b"` // nanoseconds since the run began, on the monotonic clock
	End      time.Duration `json:"e"` // like Begin; for an unknown outcome, the time at which the client gave up
	Sent     time.Duration `json:"s,omitempty"`
	Outcome  Outcome       `json:"o,omitempty"`
	Detail   string        `json:"d,omitempty"` // why it was refused or is unknown
}
