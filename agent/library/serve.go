package library

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Agents send each other these HTTP/1.1 requests over authenticated connections:
//
//	GET  /content/LIBRARY/ID    returns the part of the content that the Range header names
//	GET  /blocks/LIBRARY/ID     returns the hashes of the content's blocks
//	POST /contents/LIBRARY      takes [ID ...] of small files; returns a 4-byte length and the content for each
//	POST /missing/LIBRARY       takes [ID ...]; returns the IDs that this node lacks
//	GET  /aside/LIBRARY?path=P  returns the versions of that file that were set aside
//	GET  /unpublished/LIBRARY   returns the paths with changes that are not published
//	GET  /held/LIBRARY/REVISION returns what is held back for task runs
//	POST /offer                 takes a staged publication; returns JSON lines with the progress and finally the result

// Limits and constants of the protocol.
const (
	smallFile     = 1 << 20 // largest file that is sent in a batch
	batchFiles    = 1_000
	batchBytes    = 4 << 20
	notHere       = 1<<32 - 1 // the length that stands for a file that the node lacks
	maxRequest    = 1 << 20
	progressEvery = time.Second
)

// offer identifies a staged publication.
type offer struct {
	Library     uint64            `json:"library"`
	Publication fsm.PublicationID `json:"publication"`
	Revision    uint64            `json:"revision"` // revision at which its last part was staged
	// Wanted replaces Publication in a request to a site's gateway.
	Wanted []wantedContent `json:"wanted,omitempty"`
}

// offerLine is one line of the response to an offer.
type offerLine struct {
	Files int    `json:"files,omitempty"` // files received so far
	Bytes int64  `json:"bytes,omitempty"`
	Disk  uint64 `json:"disk,omitempty"` // disk number, set once all files are stored
	Open  string `json:"open,omitempty"` // set only with Disk: a file that another program holds open, which delays the publication
	Error string `json:"error,omitempty"`
}

type peerKey struct{}

// Serve serves other agents' requests until ctx is canceled.
func (l *Libraries) Serve(ctx context.Context) error {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /content/{library}/{id}", l.serveContent)
	mux.HandleFunc("GET /blocks/{library}/{id}", l.serveBlocks)
	mux.HandleFunc("POST /contents/{library}", l.serveContents)
	mux.HandleFunc("POST /missing/{library}", l.serveMissing)
	mux.HandleFunc("GET /aside/{library}", l.serveAside)
	mux.HandleFunc("GET /unpublished/{library}", l.serveUnpublished)
	mux.HandleFunc("GET /held/{library}/{revision}", l.serveHeld)
	mux.HandleFunc("POST /offer", l.serveOffer)
	base, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	s := &http.Server{
		Handler: mux, ReadHeaderTimeout: idleTimeout, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 16 << 10,
		BaseContext: func(net.Listener) context.Context { return base },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, peerKey{}, l.cfg.Remote(c))
		},
		ErrorLog: logs.Std(l.cfg.Node.Log, zerolog.DebugLevel),
	}
	stop := context.AfterFunc(ctx, func() {
		cancel()
		s.Close() //nolint:errcheck // Serve says how it ended
	})
	defer stop()
	if err := s.Serve(l.cfg.Listener); !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// admit returns this node's replica if the calling node also has one. Otherwise it writes an error response.
func (l *Libraries) admit(w http.ResponseWriter, r *http.Request, library uint64) (*replica, bool) {
	id, _ := r.Context().Value(peerKey{}).(peer.ID)
	if l.cfg.Node.View().Carrier(library, id) == nil {
		http.Error(w, "only nodes with a replica of the library may fetch its files", http.StatusForbidden)
		return nil, false
	}
	c, err := l.replicaOf(library)
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return nil, false
	}
	return c, true
}

// requested returns the folder and the content that a request's path names. If the folder is nil, it has written an error response.
func (l *Libraries) requested(w http.ResponseWriter, r *http.Request) (*folder.Folder, content.ID) {
	library, err := strconv.ParseUint(r.PathValue("library"), 10, 64)
	id, idErr := content.Parse(r.PathValue("id"))
	if err != nil || idErr != nil {
		http.Error(w, "malformed", http.StatusBadRequest)
		return nil, id
	}
	c, ok := l.admit(w, r, library)
	if !ok {
		return nil, id
	}
	f := c.folder.Load()
	if f == nil {
		http.Error(w, ErrNotHere.Error(), http.StatusNotFound)
	}
	return f, id
}

func (l *Libraries) serveBlocks(w http.ResponseWriter, r *http.Request) {
	f, id := l.requested(w, r)
	if f == nil {
		return
	}
	list := f.BlocksOf(id)
	if list == nil {
		http.Error(w, "this node does not have the file's block hashes", http.StatusNotFound)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = deadlineWriter{w, http.NewResponseController(w)}.Write(list) // The client verifies the list.
}

func (l *Libraries) serveContent(w http.ResponseWriter, r *http.Request) {
	f, id := l.requested(w, r)
	if f == nil {
		return
	}
	file, err := f.Open(id)
	if err != nil {
		http.Error(w, "this node does not have the file", http.StatusNotFound)
		return
	}
	defer file.Close()
	defer folder.Yield(file)()
	w.Header().Set("Content-Type", "application/octet-stream")
	http.ServeContent(deadlineWriter{w, http.NewResponseController(w)}, r, "", time.Time{}, file)
}

// deadlineWriter sets a new deadline for each write, because the duration of the whole response depends on its size.
type deadlineWriter struct {
	http.ResponseWriter
	rc *http.ResponseController
}

// Write implements io.Writer.
func (s deadlineWriter) Write(p []byte) (int, error) {
	//nolint:errcheck // without deadlines the writing itself fails
	s.rc.SetWriteDeadline(time.Now().Add(3 * idleTimeout))
	return s.ResponseWriter.Write(p)
}

func (l *Libraries) serveContents(w http.ResponseWriter, r *http.Request) {
	library, err := strconv.ParseUint(r.PathValue("library"), 10, 64)
	var ids []content.ID
	if err == nil {
		err = json.NewDecoder(io.LimitReader(r.Body, maxRequest)).Decode(&ids)
	}
	if err != nil || len(ids) > batchFiles {
		http.Error(w, "malformed", http.StatusBadRequest)
		return
	}
	c, ok := l.admit(w, r, library)
	if !ok {
		return
	}
	out := bufio.NewWriterSize(deadlineWriter{w, http.NewResponseController(w)}, readBuffer)
	for _, id := range ids {
		if c.writeSmall(out, id) != nil {
			panic(http.ErrAbortHandler) // A partial response must not look complete.
		}
	}
	if out.Flush() != nil {
		panic(http.ErrAbortHandler)
	}
}

// writeSmall writes one file, prefixed with its length.
func (r *replica) writeSmall(w io.Writer, id content.ID) error {
	size, body := uint32(notHere), io.Reader(nil)
	if f := r.folder.Load(); f != nil {
		if file, err := f.Open(id); err == nil {
			defer file.Close()
			if info, err := file.Stat(); err == nil && info.Size() <= smallFile {
				size, body = uint32(info.Size()), file
			}
		}
	}
	if _, err := w.Write(binary.BigEndian.AppendUint32(nil, size)); err != nil || body == nil {
		return err
	}
	_, err := io.CopyN(w, body, int64(size))
	return err
}

// serveOffer downloads the content of a publication, streams the progress, and confirms when the content is durable.
func (l *Libraries) serveOffer(w http.ResponseWriter, r *http.Request) {
	var o offer
	if err := json.NewDecoder(io.LimitReader(r.Body, maxRequest)).Decode(&o); err != nil {
		http.Error(w, "malformed", http.StatusBadRequest)
		return
	}
	// Wait for the offer's revision first, because after a restart this node's state may not list the publisher's replica yet.
	if c, err := l.replicaOf(o.Library); err == nil {
		if _, err := c.viewAt(r.Context(), o.Revision); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
	}
	c, ok := l.admit(w, r, o.Library)
	if !ok {
		return
	}
	publisher, _ := r.Context().Value(peerKey{}).(peer.ID)
	ctx, cancel := context.WithCancel(r.Context())
	done, received := make(chan offerLine, 1), &progress{}
	if len(o.Wanted) > 0 {
		received = &c.fetched // This download may have to wait for another one, so report the progress of all of the replica's downloads.
	}
	var keeping sync.WaitGroup
	keeping.Go(func() {
		if len(o.Wanted) > 0 { // The caller uses this node as the gateway of its site.
			done <- c.fetchForSite(ctx, o.Wanted)
			return
		}
		disk, err := c.keep(ctx, o, publisher, received)
		if err != nil {
			done <- offerLine{Error: err.Error()}
			return
		}
		done <- offerLine{Disk: disk, Open: c.firstOpen(l.cfg.Node.View().StagedChanges(o.Publication))}
	})
	defer keeping.Wait()
	defer cancel()
	tick := time.NewTicker(progressEvery)
	defer tick.Stop()
	enc, rc := json.NewEncoder(w), http.NewResponseController(w)
	for {
		var line offerLine
		select {
		case line = <-done:
		case <-tick.C:
			line = received.line()
		}
		//nolint:errcheck // without deadlines the writing itself fails
		rc.SetWriteDeadline(time.Now().Add(idleTimeout))
		if enc.Encode(line) != nil || rc.Flush() != nil || line.Disk != 0 || line.Error != "" {
			return
		}
	}
}
