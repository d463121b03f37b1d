package door

import (
	"github.com/ushercluster/usher/agent/wire/gzipped"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// compress sets up gzip for the response if that is enabled and worthwhile.
func (p *reply) compress(resp *upstream.Response) {
	if !p.req.compresses() {
		return
	}

	h := p.w.Header()
	facts := gzipped.FactsOf(h)
	var edit gzipped.Edit
	edit, p.gzip = p.compressors.begin(p.req, resp.Status, resp.ContentLength, &facts, sent{p})
	edit.Apply(h)
}

// sent writes to the user and counts the bytes.
type sent struct{ p *reply }

func (s sent) Write(b []byte) (int, error) {
	s.p.renew()
	n, err := s.p.w.Write(b)
	s.p.bytes += int64(n)
	return n, err
}

// writeBody writes part of the response body, compressed if necessary.
func (p *reply) writeBody(b []byte) error {
	if p.gzip != nil {
		return p.gzip.write(b)
	}
	_, err := sent{p}.Write(b)
	return err
}

// flushBody sends buffered data to the client.
func (p *reply) flushBody() error {
	if err := p.gzip.flush(); err != nil {
		return err
	}
	return p.rc.Flush()
}
