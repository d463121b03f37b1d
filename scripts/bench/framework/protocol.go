//go:build linux

package framework

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/url"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/protobuf/encoding/protowire"
)

// Protocol is what a framework's page and its server send each other on their WebSocket.
type Protocol interface {
	// Socket returns the WebSocket's path relative to the page, and the subprotocols that the page offers.
	Socket() (path string, subprotocols []string)
	// Encode returns the message that asks a question. The question with serial number 0 begins the session.
	Encode(page *url.URL, q Question) (websocket.MessageType, []byte)
	// Decode returns the app's answer if the server's message has one, and whether the message ends the work on a question.
	Decode(message []byte) (answer string, done bool)
}

// Question makes an app block its process.
type Question struct {
	Serial int // counts the questions of a session from 0
	Block  time.Duration
}

// String returns the question as the app receives it.
func (q Question) String() string { return fmt.Sprintf("%d %g", q.Serial, q.Block.Seconds()) }

// Shiny is the Protocol of Shiny for R and Shiny for Python.
type Shiny struct{}

// Socket implements Protocol.
func (Shiny) Socket() (string, []string) { return "websocket/", nil }

// Encode implements Protocol.
func (Shiny) Encode(page *url.URL, q Question) (websocket.MessageType, []byte) {
	method, inputs := "update", map[string]any{}
	if q.Serial == 0 {
		method = "init"
		inputs = map[string]any{
			"unused": 5, ".clientdata_output_answer_hidden": false, ".clientdata_pixelratio": 1, ".clientdata_singletons": "",
			".clientdata_url_protocol": "http:", ".clientdata_url_hostname": page.Hostname(), ".clientdata_url_port": page.Port(),
			".clientdata_url_pathname": page.Path, ".clientdata_url_search": "", ".clientdata_url_hash": "", ".clientdata_url_hash_initial": "",
		}
	}
	inputs["question"] = q.String()

	text, _ := json.Marshal(map[string]any{"method": method, "data": inputs}) // These types cannot fail.
	return websocket.MessageText, text
}

// Decode implements Protocol.
func (Shiny) Decode(text []byte) (string, bool) {
	var message struct{ Values struct{ Answer string } }
	_ = json.Unmarshal(text, &message) // R sends an empty list if there are no values.
	return message.Values.Answer, message.Values.Answer != ""
}

// streamlit is Streamlit's Protocol. The question is in the page's query, and the app shows its answer between "<answer>" tags.
type streamlit struct{}

// The numbers of Streamlit's Protocol Buffers fields.
const (
	rerunScript    = 11 // in BackMsg
	queryString    = 1  // in ClientState
	scriptFinished = 6  // in ForwardMsg
)

func (streamlit) Socket() (string, []string) { return "_stcore/stream", []string{"streamlit"} }

func (streamlit) Encode(_ *url.URL, q Question) (websocket.MessageType, []byte) {
	state := protowire.AppendTag(nil, queryString, protowire.BytesType)
	state = protowire.AppendString(state, "question="+url.QueryEscape(q.String()))

	message := protowire.AppendTag(nil, rerunScript, protowire.BytesType)
	return websocket.MessageBinary, protowire.AppendBytes(message, state)
}

func (streamlit) Decode(message []byte) (string, bool) {
	if _, rest, ok := bytes.Cut(message, []byte("<answer>")); ok {
		answer, _, _ := bytes.Cut(rest, []byte("</answer>"))
		return string(answer), false
	}

	for {
		number, _, size := protowire.ConsumeField(message)
		if size < 0 || number == scriptFinished {
			return "", size >= 0
		}
		message = message[size:]
	}
}
