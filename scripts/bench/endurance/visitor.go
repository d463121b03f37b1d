//go:build linux

package endurance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

const maxBody = 1 << 20

// visitor is a user with an empty cookie jar. Visitors share their connections, as they would behind a proxy.
type visitor struct {
	*round
	door   int // taken modulo the number of nodes
	host   string
	jar    http.CookieJar
	header http.Header
	last   http.Header // of the last response
}

func (r *round) newVisitor(door int, host string) *visitor {
	jar, _ := cookiejar.New(nil) // never fails
	return &visitor{round: r, door: door, host: host, jar: jar, header: http.Header{}}
}

func (v *visitor) client() *http.Client {
	return &http.Client{Transport: v.doors[v.door%nodes], Jar: v.jar}
}

func (v *visitor) url(path string) string {
	if v.door%nodes == nodes-1 {
		return "https://" + v.host + path
	}
	return "http://" + v.host + path
}

func (v *visitor) send(ctx context.Context, method, path string, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, v.url(path), body)
	if err != nil {
		return nil, err
	}
	req.Header = v.header.Clone()
	return v.client().Do(req)
}

// get returns an error unless the response has the status and contains the text.
func (v *visitor) get(ctx context.Context, path string, status int, text string) error {
	resp, err := v.send(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	v.last = resp.Header
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxBody))
	if err == nil && (resp.StatusCode != status || !strings.Contains(string(body), text)) {
		err = fmt.Errorf("GET %s: got %d %.300q, want %d with %q", v.url(path), resp.StatusCode, body, status, text)
	}
	return err
}

// query requests a document's page and then, at the door next, its first row. It checks that one node serves both.
func (v *visitor) query(ctx context.Context, document string, next int) error {
	var served [2]string
	for i, path := range []string{"", "/api/query?limit=1"} {
		if err := v.get(ctx, "/doc/"+document+path, http.StatusOK, document+"-0"); err != nil {
			return err
		}
		served[i], v.door = v.last.Get("X-Usher-Node"), next
	}
	if served[0] == "" || served[0] != served[1] {
		return fmt.Errorf("the session's requests reached the nodes %q, want the same one", served)
	}
	return nil
}

// shortSession makes two requests with cookies. Every other session has a user.
func (r *round) shortSession(ctx context.Context, i int) error {
	v := r.newVisitor(i, cluster.ServerName)
	if i%2 == 0 {
		v.header.Set("X-Forwarded-User", r.name("user", i))
	}
	return v.query(ctx, r.document(i/nodes), i)
}

// clientKey makes two requests without cookies, at different doors.
func (r *round) clientKey(ctx context.Context, i int) error {
	v := r.newVisitor(i, cluster.ServerName)
	v.jar = nil
	v.header.Set(keyHeader, r.name("key", i))
	return v.query(ctx, r.document(i/nodes), i+1)
}

// webSocket makes a selection. Every other connection ends without a closing handshake.
func (r *round) webSocket(ctx context.Context, i int) error {
	v := r.newVisitor(i, cluster.ServerName)
	//nolint:bodyclose // the WebSocket owns the body
	c, _, err := websocket.Dial(ctx, v.url("/doc/"+r.document(i/nodes)+"/ws"), &websocket.DialOptions{HTTPClient: v.client()})
	if err != nil {
		return err
	}
	defer func() { _ = c.CloseNow() }() // it may be closed already
	if err := c.Write(ctx, websocket.MessageText, []byte(`{"select": {"region": ["region-1"]}}`)); err != nil {
		return err
	}
	for selected := false; !selected; {
		_, message, err := c.Read(ctx)
		if err != nil {
			return err
		}
		selected = strings.Contains(string(message), fmt.Sprintf(`"rows":%d,`, rows/4))
	}
	if i%2 == 0 {
		return c.Close(websocket.StatusNormalClosure, "")
	}
	return nil
}

// abortDownload leaves after the first byte of a response.
func (r *round) abortDownload(ctx context.Context, i int) error {
	resp, err := r.newVisitor(i, r.host()).send(ctx, http.MethodGet, "/download", nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("got %s, want 200", resp.Status)
	}
	_, err = io.ReadFull(resp.Body, make([]byte, 1))
	return err
}

// abortUpload leaves in the middle of a request's body, once the engine has the request.
func (r *round) abortUpload(ctx context.Context, i int) error {
	body := io.MultiReader(strings.NewReader(strings.Repeat("x", 16<<10)), failAfter{ctx.Done(), r.uploading})
	resp, err := r.newVisitor(i, r.host()).send(ctx, http.MethodPost, "/upload", body)
	if err == nil {
		return errors.Join(fmt.Errorf("got %s, want no response", resp.Status), resp.Body.Close())
	}
	if errors.Is(err, errLeft) {
		return nil
	}
	return err
}

var errLeft = errors.New("the user has left")

// failAfter is a reader that fails with errLeft when it receives the signal.
type failAfter struct{ canceled, signal <-chan struct{} }

func (f failAfter) Read([]byte) (int, error) {
	select {
	case <-f.signal:
		return 0, errLeft
	case <-f.canceled:
		return 0, context.Canceled
	}
}

// unknown requests a document that does not exist, and a host that no application has, which the default application serves.
func (r *round) unknown(ctx context.Context, i int) error {
	return errors.Join(r.newVisitor(i, cluster.ServerName).get(ctx, "/doc/"+r.name("unknown", i), http.StatusNotFound, ""),
		r.newVisitor(i, r.name("unknown", i)+".example").get(ctx, "/", http.StatusOK, r.document(0)))
}
