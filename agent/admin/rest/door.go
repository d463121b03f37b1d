package rest

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The doors pass the requests for api.host to the handler of the TCP listener, so its checks apply to them too. Clients cannot choose
// their door, so a request that only certain nodes can serve is relayed:
//
//	client --HTTPS--> door --> ServeDoor --cluster port--> serveRelayed
//	                           checks the request          checks it again, as if its own door had received it
//
// The requests on a node's socket are relayed too. That node vouches for the caller, as it does for the commands that it proposes.

// doorKey is the context key that marks a request from a door. Its value is true if another node has relayed the request.
type doorKey struct{}

func atDoor(r *http.Request) bool { return r.Context().Value(doorKey{}) != nil }

// AtDoor reports whether the request has come through a door. Its Origin is then OriginTCP.
func (c *Call) AtDoor() bool { return atDoor(c.Request) }

// ServeDoor implements door.Config.Console.
func (s *Server) ServeDoor(w http.ResponseWriter, r *http.Request, stop <-chan struct{}) {
	ctx := context.WithValue(context.WithValue(r.Context(), doorKey{}, false), stopKey{}, stop)
	if begin := s.tasks.Load(); begin != nil {
		ctx = context.WithValue(ctx, backgroundKey{}, *begin)
	}
	if r.ContentLength != 0 {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(BodyTimeout)) // An error means that the client has gone.
	}
	withSecurityHeaders(s.tcp).ServeHTTP(w, r.WithContext(ctx))
}

// acceptsHost reports whether a normalized host name belongs to the API.
func (s *Server) acceptsHost(host string, atDoor bool) bool {
	if atDoor {
		return host != "" && host == s.cfg.Backend.View().ConsoleHost()
	}
	return s.hosts[host]
}

// refuseNetwork refuses a request at a door for its client's address. It cannot just close the connection, which others may share.
func (s *Server) refuseNetwork(w http.ResponseWriter, r *http.Request) {
	from, _, _ := net.SplitHostPort(r.RemoteAddr)
	s.refuse(OriginTCP, w, r, NewProblem(http.StatusForbidden, api.CodeDenied, "your address "+from+" is not in "+allowNetworksKey,
		"connect from an allowed network, or ask an administrator to add yours"))
}

// A relayed request is a POST to relayPath, with the client's headers and body. relayHeader holds the rest: the client's address,
// the method and the target, separated by spaces. For a caller on the socket, the query has the user and the role.
const (
	relayPath   = "/v1/internal/relay"
	relayHeader = "X-Usher-Relay"
	// relaySilence is how long the other node may make no progress. A change waits for its copies, which can take minutes.
	relaySilence = 5 * time.Minute
)

func relayRoute() Route {
	r := RawRoute(http.MethodPost, relayPath, "", "Serve a request that another node's door or socket has received", serveRelayed)
	r.Internal = true
	return r
}

// relay passes the request to one of the nodes of Route.Elsewhere, and reports whether it has responded.
func (c *Call) relay() bool {
	if c.Route.Elsewhere == nil {
		return false
	}
	r, target, nodes := c.Request, c.relayTarget(), c.Route.Elsewhere(c)
	if target == "" || len(nodes) == 0 {
		return false
	}
	connection, header := http.NewResponseController(c.Writer), r.Header.Clone()
	upstream.RemoveHopByHop(header)
	header.Del("Expect")
	header.Set(relayHeader, cmp.Or(r.RemoteAddr, "@")+" "+r.Method+" "+r.URL.RequestURI()) // A socket's client may have no address.
	req := &upstream.Request{
		Method: http.MethodPost, Target: target, Host: r.Host, Header: header, Once: true,
		Body: steadyBody{r.Body, connection}, ContentLength: r.ContentLength, HeadTimeout: relaySilence, AnswerIdle: relaySilence,
		StopBody: func() { _ = connection.SetReadDeadline(time.Unix(1, 0)) },
	}
	for i, node := range nodes {
		err := c.relayTo(node, req)
		if _, notSent := errors.AsType[*upstream.NotSentError](err); notSent && i < len(nodes)-1 {
			continue
		}
		if err != nil {
			c.Fail(NewProblem(http.StatusBadGateway, api.CodeUnreachable, "this request needs node "+RefOf(c.Backend().View(), node).Name+
				", which does not respond", "check whether it took effect, and try again"))
		}
		break
	}
	return true
}

// relayTarget returns the target of the relayed request, or "" if this request must be served here.
func (c *Call) relayTarget() string {
	if relayed, atDoor := c.Ctx.Value(doorKey{}).(bool); atDoor && !relayed {
		return relayPath
	}
	if u, ok := c.Ctx.Value(socketKey{}).(socketUser); ok && !u.relayed {
		return relayPath + "?" + url.Values{"user": {u.name}, "role": {string(u.role)}}.Encode()
	}
	return ""
}

// relayTo sends a node's response to the client. It gives up before relaySilence if gossip declares the node failed.
func (c *Call) relayTo(node peer.ID, req *upstream.Request) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(c.Ctx)
	defer cancel()
	watching.Go(func() {
		defer cancel()
		failed := func(p peer.Peer) bool { return p.ID == node && p.Status == peer.StatusFailed }
		for cadence.Sleep(ctx, time.Second) == nil {
			if slices.ContainsFunc(c.Backend().Peers(), failed) {
				return
			}
		}
	})
	resp, err := c.Peers().RoundTrip(ctx, node, req)
	if err == nil {
		c.copyResponse(resp)
	}
	return err
}

// steadyBody is a request body that times out only if the client stops sending.
type steadyBody struct {
	io.Reader
	connection *http.ResponseController
}

// Read implements io.Reader.
func (b steadyBody) Read(p []byte) (int, error) {
	_ = b.connection.SetReadDeadline(time.Now().Add(BodyTimeout)) // If this fails, the caller has its own deadline.
	return b.Reader.Read(p)
}

// copyResponse sends another node's response as it arrives.
func (c *Call) copyResponse(resp *upstream.Response) {
	defer resp.Body.Close()
	maps.Copy(c.Writer.Header(), resp.Header)
	c.Writer.WriteHeader(resp.Status)
	if c.Request.Method == http.MethodHead {
		return
	}
	resp.BeforeWait = func() error {
		_ = http.NewResponseController(c.Writer).Flush() // The next write reports a broken connection.
		return nil
	}
	if _, err := io.Copy(&StreamWriter{C: c}, resp.Body); err != nil {
		panic(http.ErrAbortHandler) // The client must not take the response for complete.
	}
}

// serveRelayed serves a request that another node has relayed. For a door's client, it trusts that node only for the address.
func serveRelayed(c *Call) {
	parts := strings.SplitN(c.Request.Header.Get(relayHeader), " ", 3)
	target, err := url.ParseRequestURI(parts[len(parts)-1])
	if len(parts) < 3 || err != nil {
		c.Fail(Malformed(relayHeader+" is malformed", ""))
		return
	}

	ctx, handler := context.WithValue(c.Ctx, doorKey{}, true), c.s.tcp
	if q := c.Request.URL.Query(); q.Has("user") {
		ctx = context.WithValue(c.Ctx, socketKey{}, socketUser{name: q.Get("user"), role: fsm.Role(q.Get("role")), relayed: true})
		handler = c.s.socket
	}

	r := c.Request.Clone(ctx)
	r.RemoteAddr, r.Method, r.RequestURI, r.URL, r.TLS = parts[0], parts[1], parts[2], target, &tls.ConnectionState{HandshakeComplete: true}
	handler.ServeHTTP(c.Writer, r)
}
