package resume

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/transport/memnet"
)

const unlimited = 1 << 40

// site is an engine whose app is played by the test.
type site struct {
	t     *testing.T
	host  *memnet.Host
	pages Pages
	apps  chan *websocket.Conn
}

func withSite(t *testing.T, test func(*testing.T, *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, host: memnet.New().Host("node", "10.0.0.1"), apps: make(chan *websocket.Conn, 1)}
		ln, err := s.host.Listen(t.Context(), "tcp", "10.0.0.1:80")
		testkit.OK(t, err)
		server := &http.Server{Handler: s}
		go server.Serve(ln)
		t.Cleanup(func() {
			server.Close()
			time.Sleep(time.Minute)
			if left := s.pages.bytes.Load(); left != 0 {
				t.Errorf("%d bytes are counted after all pages have ended, want 0", left)
			}
		})
		test(t, s)
	})
}

func (s *site) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch asked, ok := Parse(r.URL); {
	case !ok:
		app, _ := websocket.Accept(w, r, nil)
		app.SetReadLimit(-1)
		s.apps <- app
	case asked.ID != "":
		s.pages.Resume(w, r, Owner{}, asked)
	default:
		socket, _ := s.dial("/app", cut{read: unlimited, write: unlimited})
		s.pages.Hold(s.t.Context(), w, r, Session{Socket: socket, Received: func() {}})
	}
}

// cut says after how many bytes a connection fails.
type cut struct {
	read, write int
	silent      bool // the engine does not notice it
	compress    bool
}

type cutConn struct {
	net.Conn
	cut
}

func (c *cutConn) Read(b []byte) (int, error) {
	if c.read == 0 {
		return 0, net.ErrClosed
	}
	n, err := c.Conn.Read(b[:min(len(b), c.read)])
	if c.read -= n; err != nil {
		return n, net.ErrClosed // The library would take io.EOF for the end of a message.
	}
	return n, nil
}

func (c *cutConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b[:min(len(b), c.write)])
	if c.write -= n; n < len(b) {
		return n, cmp.Or(c.Close(), net.ErrClosed)
	}
	return n, err
}

func (c *cutConn) Close() error {
	if c.silent {
		return c.SetDeadline(time.Now())
	}
	return c.Conn.Close()
}

func (s *site) dial(path string, at cut) (*websocket.Conn, error) {
	o := &websocket.DialOptions{HTTPClient: &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			c, err := s.host.DialContext(ctx, network, addr)
			return &cutConn{c, at}, err
		},
	}}}
	if at.compress {
		o.CompressionMode = websocket.CompressionNoContextTakeover
	}
	c, _, err := websocket.Dial(s.t.Context(), "ws://10.0.0.1:80"+path, o)
	if err == nil {
		c.SetReadLimit(-1)
	}
	return c, err
}

// tab does what resume.js does. scripts/e2e/pages runs the script itself.
type tab struct {
	*site
	app, link *websocket.Conn
	id        string
	got       int
	last      control
	frozen    bool // its script echoes nothing
	partial   []byte
	messages  []message
}

func (s *site) open() *tab {
	b := &tab{site: s}
	var err error
	b.link, err = s.dial("/websocket/?usher-resume=new", cut{read: unlimited, write: unlimited})
	testkit.OK(s.t, err)
	testkit.OK(s.t, b.read())
	b.app, b.id = <-s.apps, b.last.ID
	return b
}

func (b *tab) address(got int) string {
	return fmt.Sprintf("/websocket/?usher-resume=%s&got=%d", b.id, got)
}

// resume opens a link, and reads its greeting.
func (b *tab) resume(at cut) error {
	link, err := b.dial(b.address(b.got), at)
	if err != nil {
		return err
	}
	b.link = link
	return b.read()
}

func (b *tab) resumes() bool { return b.resume(cut{read: unlimited, write: unlimited}) == nil }

func (b *tab) drop() {
	b.link.CloseNow()
	synctest.Wait()
}

func (b *tab) read() error {
	kind, data, err := b.link.Read(context.Background())
	if err != nil {
		return err
	}
	if isBeat := len(data) == 0 || bytes.HasPrefix(data, []byte(controlPrefix+`{"got"`)); isBeat && !b.frozen {
		go send(b.link, message{kind: websocket.MessageText})
	}
	return b.decode(message{kind, data})
}

func (b *tab) decode(m message) error {
	text, isControl := bytes.CutPrefix(m.data, []byte(controlPrefix))
	switch last := len(m.data) - 1; {
	case m.kind == websocket.MessageBinary:
		if b.partial = append(b.partial, m.data[:last]...); m.data[last] != continues {
			kinds := map[byte]websocket.MessageType{endsText: websocket.MessageText, endsBinary: websocket.MessageBinary}
			b.messages, b.partial = append(b.messages, message{kinds[m.data[last]], b.partial}), nil
		}
	case isControl:
		return json.Unmarshal(text, &b.last)
	case last < 0:
		return nil
	default:
		b.messages = append(b.messages, m)
	}
	b.got++
	return nil
}

func (b *tab) output(size int) { go send(b.app, message{websocket.MessageText, make([]byte, size)}) }

func send(c *websocket.Conn, all ...message) {
	for _, m := range all {
		if c.Write(context.Background(), m.kind, m.data) != nil {
			return
		}
	}
}

func sameMessages(x, y []message) bool {
	return slices.EqualFunc(x, y, func(x, y message) bool { return x.kind == y.kind && bytes.Equal(x.data, y.data) })
}

func randomMessages(rng *rand.Rand) (all []message) {
	for range 40 {
		sizes := []int{0, 9, 9, 9, 700, 700, pieceSize - 1, pieceSize, rng.IntN(4 * pieceSize)}
		data := make([]byte, sizes[rng.IntN(len(sizes))])
		for i := range data {
			data[i] = 'a' + byte(rng.IntN(26))
		}
		if rng.IntN(5) == 0 {
			copy(data, controlPrefix)
		}
		all = append(all, message{websocket.MessageType(1 + rng.IntN(2)), data})
	}
	return all
}

func TestEveryMessageArrivesOnceAndInOrderDespiteCuts(t *testing.T) {
	for seed := range uint64(testtier.Size(8, 500)) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			withSite(t, func(t *testing.T, s *site) {
				rng := rand.New(rand.NewPCG(seed, 0))
				inputs, outputs, b := randomMessages(rng), randomMessages(rng), s.open()
				inputs = slices.DeleteFunc(inputs, func(m message) bool { return len(m.data) == 0 })
				var arrived []message
				var app sync.WaitGroup
				app.Go(func() { send(b.app, outputs...) })
				app.Go(func() {
					for kind, data, err := b.app.Read(t.Context()); err == nil; kind, data, err = b.app.Read(t.Context()) {
						arrived = append(arrived, message{kind, data})
					}
				})
				for range 60 { // Short connections end in the handshake or in the greeting.
					at := cut{rng.IntN(500 << rng.IntN(9)), rng.IntN(500 << rng.IntN(9)), rng.IntN(3) == 0, rng.IntN(2) == 0}
					b.exchange(at, inputs, len(outputs))
					if rng.IntN(5) == 0 { // an attempt that the script has given up arrives late
						_, _ = s.dial(b.address(rng.IntN(b.got+1)), at)
					}
					time.Sleep(time.Duration(1+rng.IntN(3000)) * time.Millisecond)
				}
				b.exchange(cut{read: unlimited, write: unlimited}, inputs, len(outputs))
				app.Wait()
				if !sameMessages(arrived, inputs) || !sameMessages(b.messages, outputs) {
					t.Errorf("the app got %d messages and the page %d, want those that were sent", len(arrived), len(b.messages))
				}
			})
		})
	}
}

// exchange uses one link until it fails, or until all messages have arrived.
func (b *tab) exchange(at cut, inputs []message, outputs int) {
	if b.resume(at) != nil {
		return
	}
	link, missing := b.link, inputs[min(b.last.Got, len(inputs)):]
	defer link.CloseNow()
	defer time.AfterFunc(time.Minute, func() { link.CloseNow() }).Stop()
	go send(link, missing...)
	for b.last.Got < len(inputs) || len(b.messages) < outputs {
		if b.read() != nil {
			return
		}
	}
}

func TestPageEndsOnlyAtAFinalCodeOrAfterItsGrace(t *testing.T) {
	for code, want := range map[websocket.StatusCode]time.Duration{1000: 0, 1001: Grace, 1012: Grace, 4000: Grace} {
		withSite(t, func(t *testing.T, s *site) {
			b := s.open()
			b.drop()
			if time.Sleep(Grace - time.Second); !b.resumes() {
				t.Fatal("the page cannot resume within its grace")
			}
			time.Sleep(2 * Grace)
			began := time.Now()
			testkit.OK(t, b.link.Close(code, ""))
			<-b.app.CloseRead(t.Context()).Done()
			if took := time.Since(began); took != want || b.resumes() {
				t.Errorf("after the code %d, the app's session lasted %s; want %s, and no resume", code, took, want)
			}
		})
	}
}

func TestPageGetsTheLastMessageOfAnAppThatClosesDuringAGap(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		b := s.open()
		b.drop()
		send(b.app, message{websocket.MessageText, []byte("error")})
		testkit.OK(t, b.app.Close(websocket.StatusInternalError, ""))
		for b.resumes(); b.last.End == 0; {
			testkit.OK(t, b.read())
		}
		if len(b.messages) != 1 || b.last.End != websocket.StatusInternalError {
			t.Errorf("the page got %d messages and the code %d, want 1 and 1011", len(b.messages), b.last.End)
		}
	})
}

func TestDetachedPageEndsPastALimit(t *testing.T) {
	for _, tt := range []struct {
		others  int64
		size    int
		resumes bool
	}{{0, maxPage / 4 * 3, true}, {0, maxPage + pieceSize, false}, {maxTotal, 100, true}, {maxTotal, 2 * reserve, false}} {
		withSite(t, func(t *testing.T, s *site) {
			s.pages.bytes.Add(tt.others)
			defer s.pages.bytes.Add(-tt.others)
			b := s.open()
			b.drop()
			b.output(tt.size)
			if synctest.Wait(); b.resumes() != tt.resumes {
				t.Errorf("%d bytes during a gap, beside %d of other pages: want a resume to succeed: %t", tt.size, tt.others, tt.resumes)
			}
		})
	}
}

func TestSlowLinkGetsAnOutputThatExceedsAllLimits(t *testing.T) {
	for others, limit := range map[int64]int64{0: maxPage, maxTotal: reserve} {
		withSite(t, func(t *testing.T, s *site) {
			s.pages.bytes.Add(others)
			defer s.pages.bytes.Add(-others)
			b, most := s.open(), int64(0)
			for b.output(2 * maxPage); len(b.messages) == 0; time.Sleep(100 * time.Millisecond) {
				testkit.OK(t, b.read())
				most = max(most, s.pages.bytes.Load()-others)
			}
			if got := len(b.messages[0].data); got != 2*maxPage || most > limit+2*pieceSize {
				t.Errorf("the page got %d bytes while %d were kept, want %d and about %d", got, most, 2*maxPage, limit)
			}
			if b.got = 0; b.resumes() {
				t.Error("the page has resumed at a piece that was dropped, want a refusal")
			}
		})
	}
}

func TestAcknowledgmentsFreeMemoryAndDoNotPassForReplies(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		b, began := s.open(), time.Now()
		send(b.app, message{websocket.MessageText, []byte("output")})
		synctest.Wait()
		send(b.link, message{websocket.MessageText, []byte("unanswered")})
		for range 5 {
			before := time.Now()
			testkit.OK(t, b.read())
			if silence, age := time.Since(before), time.Since(began); silence > beatEvery || (b.last.Got == 1) != (age >= replyWithin) {
				t.Errorf("after %s: %d acknowledged and %s of silence; want 1 from %s on, and heartbeats", age, b.last.Got, silence, replyWithin)
			}
		}
		if kept := s.pages.bytes.Load(); kept != 0 {
			t.Errorf("%d bytes are kept for an idle page, want 0", kept)
		}
	})
}

func TestFrozenTabResumesWhereItsScriptStoppedAndCanEndWithoutALink(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		b := s.open()
		b.frozen = true
		b.output(10)
		for range 100 { // The browser goes on reading.
			testkit.OK(t, b.read())
		}
		if b.got = 0; !b.resumes() {
			t.Error("the page cannot resume, want its output to be kept until its script has it")
		}
		b.drop()
		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodPost, b.address(0), nil))
		if b.resumes() {
			t.Error("the page resumes after its POST, want it to have ended")
		}
	})
}

// Browsers drop a connection on which they receive such text.
func TestTextThatIsNotUTF8TravelsAsABinaryPiece(t *testing.T) {
	got := piece{message: message{websocket.MessageText, []byte("M\xfcller")}, last: true}.encode()
	if want := append([]byte("M\xfcller"), endsText); got.kind != websocket.MessageBinary || !bytes.Equal(got.data, want) {
		t.Errorf("the piece is %v %q, want binary %q", got.kind, got.data, want)
	}
}

func TestScriptGivesUpOnlyIfLinksKeepFailingAtOnce(t *testing.T) {
	testtier.E2E(t, "it runs Node.js")
	for lasts, want := range map[string]string{"5": "9 links, notice ended\n", "4000": "35 links, notice none\n"} {
		if got, err := exec.CommandContext(t.Context(), "node", "testdata/failing-links.js", lasts).CombinedOutput(); string(got) != want {
			t.Errorf("with links that last %s ms: %q, %v; want %q", lasts, got, err, want)
		}
	}
}

func TestScriptIsAppendedToShinysOwnAndRevalidated(t *testing.T) {
	for path, want := range map[string]bool{
		"/a/shiny-javascript-1.14.0/shiny.min.js": true, "/a/lib/shiny-1.4.0/shiny.js": true, "/a/shared/shiny.js": true,
		"/a/www/shiny.js": false, "/a/lib/shiny-1.4.0/shiny.js.map": false,
	} {
		if got := WantsScript(&http.Request{Method: http.MethodGet, URL: &url.URL{Path: path}}); got != want {
			t.Errorf("WantsScript(%s) = %t, want %t", path, got, want)
		}
	}
	browser := &http.Request{Header: http.Header{}}
	for _, want := range []string{"200 // map\n;" + string(script), "304 "} {
		resp := &http.Response{StatusCode: 200, Header: http.Header{}, ContentLength: 6, Body: io.NopCloser(strings.NewReader("// map"))}
		testkit.OK(t, AppendScript(resp, browser))
		if body, _ := io.ReadAll(resp.Body); fmt.Sprintf("%d %s", resp.StatusCode, body) != want {
			t.Errorf("got %d %.30q, want %.30q", resp.StatusCode, body, want)
		}
		browser.Header.Set("If-None-Match", resp.Header.Get("ETag"))
	}
}

func FuzzParse(f *testing.F) {
	for _, query := range []string{"new", "A&got=1", "A&got=-1", "&got=0", "A", "A&got=99999999999"} {
		f.Add("usher-resume=" + query)
	}
	f.Fuzz(func(t *testing.T, query string) {
		asked, _ := Parse(&url.URL{Path: "/websocket/", RawQuery: query})
		if again, _ := Parse(&url.URL{Path: "/websocket/", RawQuery: fmt.Sprintf("usher-resume=%s&got=%d", asked.ID, asked.Got)}); again != asked {
			t.Errorf("%q gives %v, which gives %v; want the same", query, asked, again)
		}
		b := backlog{total: new(atomic.Int64)}
		if b.add(message{}); b.seek(asked.Got) != (asked.Got <= 1) {
			t.Errorf("seek(%d) with one piece: want success only up to 1", asked.Got)
		}
	})
}

func FuzzPiecesAreNeverTakenForControlMessages(f *testing.F) {
	f.Add([]byte(`usher:{"end":1000}`), false, uint8(0))
	f.Add([]byte{}, false, uint8(0))
	f.Add([]byte("äb"), true, uint8(1))
	f.Fuzz(func(t *testing.T, data []byte, binary bool, at uint8) {
		var b tab
		m, split := message{websocket.MessageText, data}, min(int(at), len(data))
		if binary {
			m.kind = websocket.MessageBinary
		}
		if split > 0 {
			testkit.OK(t, b.decode(piece{message{m.kind, data[:split]}, 0, false}.encode()))
		}
		testkit.OK(t, b.decode(piece{message{m.kind, data[split:]}, split, true}.encode()))
		if !sameMessages(b.messages, []message{m}) {
			t.Errorf("the page got %v, want %v", b.messages, m)
		}
	})
}
