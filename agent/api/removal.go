package api

import (
	"context"
	"net/http"
)

// HeaderFiles tells the API what to do with a change that takes a library's replica out of the cluster, if no remaining replica has all
// of its files. That can be the removal of a node, or a change of a node's or a library's tags. Without the header, the change is refused,
// unless it removes a node that is down.
const HeaderFiles = "X-Usher-Files"

// Values of HeaderFiles.
const (
	FilesAbandon = "abandon" // make the change anyway
	FilesKeep    = "keep"    // refuse it even if the node is down
)

// OnlyCopies sets HeaderFiles to FilesAbandon or FilesKeep. An empty value sends no header.
func OnlyCopies(value string) Option {
	return func(q *query) {
		if value != "" {
			q.header.Set(HeaderFiles, value)
		}
	}
}

// Codes of a change that was refused because of files. Both have status 409, and nothing was changed.
const (
	CodeFilesPending  Code = "files_pending"  // another node is about to get the files, so repeat the request
	CodeFilesStranded Code = "files_stranded" // no remaining node will get them
)

// Removal says what only the nodes have that a change takes out of the cluster, or out of a library.
type Removal struct {
	Meta
	Files    []SoleFiles `json:"files"`
	Warnings []string    `json:"warnings"` // such as tasks, rules and servers that need these nodes
}

// SoleFiles describes the files of a library that one node has, and no remaining node.
type SoleFiles struct {
	Library string `json:"library"`
	Node    Ref    `json:"node"`
	Outlook string `json:"outlook"` // one of the Outlook constants
	Text    string `json:"text"`
	Next    string `json:"next,omitempty"`  // how to keep the files
	Action  Action `json:"action,omitzero"` // the step that Next suggests
}

// Advice returns the next step after a change was refused because of these files.
func (f SoleFiles) Advice() string {
	return "nothing was changed; " + f.Next + "; then try again, or give up these files with --abandon-files"
}

// Values of SoleFiles.Outlook.
const (
	OutlookPending  = "pending"  // another node is about to get them
	OutlookStranded = "stranded" // no remaining node will get them
	OutlookDown     = "down"     // the node that is removed is down, so they do not prevent that
)

// RemovalSpec is the body of POST /v1/nodes/{id}/removal.
type RemovalSpec struct {
	Tags *[]string `json:"tags,omitempty"` // if set, the node stays, and gets these tags
}

// PreviewRemoval reports what the cluster would lose if a node were removed, or got other tags. It changes nothing.
func (c *Client) PreviewRemoval(ctx context.Context, node string, spec RemovalSpec, opts ...Option) (Removal, error) {
	return c.exchange[Removal](ctx, http.MethodPost, "/v1/nodes/"+segment(node)+"/removal", spec, opts)
}
