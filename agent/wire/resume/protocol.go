// Package resume keeps a Shiny session alive while its page replaces a lost connection.
//
// A Shiny session ends with its WebSocket. So the engine for apps holds that WebSocket, and the page reaches it over a link:
//
//	Shiny's script ── resume.js ══ link, through any door ══ page ── the app's WebSocket ── process
//
// The first link is websocket/?usher-resume=new, and later ones are websocket/?usher-resume=ID&got=N. Each end counts what it receives,
// keeps what it has sent until that is acknowledged, and repeats what the other lacks on a new link.
//
// The engine sends:
//
//	usher:{"id", "got", "grace", "texts"}   the greeting, first on every link
//	usher:{"got"}                           a heartbeat that acknowledges messages
//	usher:{"end"}                           the app's close code, after its last message
//	an empty message                        a heartbeat
//	any other text                          a piece that is a whole message of the app
//	a binary message                        any other piece; its last byte is a marker
//
// The script sends Shiny's messages unchanged, and echoes each heartbeat with an empty message, which acknowledges all before it. Only
// the close code 1000 ends a page, because proxies send 1001 when they reload. See ADR 0103.
package resume

import (
	"bytes"
	"encoding/json"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/coder/websocket"
)

const (
	// Grace is how long a page may have no link.
	Grace = 2 * time.Minute
	// Header marks the response that accepts a link. Engines of earlier releases, and apps that do not resume, send none.
	Header = "Usher-Resumable"

	controlPrefix = "usher:"
	// pieceSize is small enough that a slow link does not look silent. With its marker, a piece fills an allocation of 32 KiB.
	pieceSize = 32<<10 - 1
)

// Markers of binary pieces.
const (
	continues byte = iota
	endsText
	endsBinary
)

// Request is what the script asks for.
type Request struct {
	ID  string // of the page to resume; empty for a new page
	Got int    // the number of pieces that the page has received
}

// Parse reads the URL of a request, and reports whether it is one of the script's.
func Parse(u *url.URL) (Request, bool) {
	query, ok := strings.CutPrefix(u.RawQuery, "usher-resume=")
	if !ok || !strings.HasSuffix(u.Path, "/websocket/") {
		return Request{}, false
	}
	if query == "new" {
		return Request{}, true
	}
	id, count, _ := strings.Cut(query, "&got=")
	got, err := strconv.ParseUint(count, 10, 31)
	if err != nil || id == "" {
		return Request{}, false
	}
	return Request{id, int(got)}, true
}

// Texts are the script's notices, in the user's language.
type Texts struct {
	Reconnecting string `json:"reconnecting"`
	Ended        string `json:"ended"`
	Reload       string `json:"reload"`
}

// message is a WebSocket message on a link.
type message struct {
	kind websocket.MessageType
	data []byte
}

// control is a message from the engine to the script.
type control struct {
	ID    string               `json:"id,omitempty"`
	Got   int                  `json:"got"`
	Grace int64                `json:"grace,omitempty"` // in milliseconds
	Texts Texts                `json:"texts,omitzero"`
	End   websocket.StatusCode `json:"end,omitempty"`
}

func (c control) encode() message {
	text, _ := json.Marshal(c) // Encoding strings and numbers cannot fail.
	return message{websocket.MessageText, append([]byte(controlPrefix), text...)}
}

// piece is a part of a message, or all of it.
type piece struct {
	message
	offset int
	last   bool
}

func (p piece) isWhole() bool { return p.offset == 0 && p.last }

// encode returns the message that carries a piece to the script.
func (p piece) encode() message {
	isText := p.kind == websocket.MessageText
	looksLikeOurs := len(p.data) == 0 || bytes.HasPrefix(p.data, []byte(controlPrefix))
	marker := endsBinary
	switch {
	// Browsers drop a connection whose text is not UTF-8, and Shiny for R sends such text. The script decodes binary pieces leniently.
	case isText && p.isWhole() && !looksLikeOurs && utf8.Valid(p.data):
		return p.message
	case !p.last:
		marker = continues
	case isText:
		marker = endsText
	}
	return message{websocket.MessageBinary, slices.Concat(p.data, []byte{marker})}
}
