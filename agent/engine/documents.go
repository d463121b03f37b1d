package engine

import "time"

// Limits of GET documents and GET log.
const (
	MaxListedDocuments = 2000
	MaxLogLines        = 1000
	MaxListBody        = 4 << 20 // bytes, for either response
)

// DocumentList is the response to GET documents.
type DocumentList struct {
	Documents []ListedDocument `json:"documents"`
}

// ListedDocument is a document that users can open, whether or not it is loaded.
type ListedDocument struct {
	Key         string `json:"key"`
	Title       string `json:"title,omitempty"`
	Description string `json:"description,omitempty"`
	Version     string `json:"version,omitempty"` // the version that new users get
	Error       string `json:"error,omitempty"`   // why the newest version cannot be served
}

// DocumentLog is the response to GET log.
type DocumentLog struct {
	Lines []LogLine `json:"lines"` // oldest first
}

// LogLine is one line of a document's output, without the line break.
type LogLine struct {
	Time time.Time `json:"time"`
	Text string    `json:"text"`
}
