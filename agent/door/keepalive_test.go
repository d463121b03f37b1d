package door

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"testing"
	"time"
)

// The door leaves it to a trusted proxy to close idle connections. Those of users are closed after the configured timeout.
func TestKeepAlive(t *testing.T) {
	for _, c := range []struct {
		name    string
		trusted bool
		set     time.Duration
		want    time.Duration
	}{
		{"a user", false, 75 * time.Second, 75 * time.Second}, {"a user, longer", false, 20 * time.Minute, 20 * time.Minute},
		{"a proxy", true, 75 * time.Second, proxyKeepAlive}, {"a proxy, longer", true, 20 * time.Minute, 20 * time.Minute},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, 1, func(s *site) {
				s.change(func(set *Settings) {
					if set.Traffic.KeepAlive = c.set; c.trusted {
						set.TrustedNetworks = prefixes("10.9.0.0/24")
					}
				})
				conn, err := s.users.DialContext(context.Background(), "tcp", s.nodes[0].ip+":80")
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				br := bufio.NewReader(conn)
				for range 2 {
					_, _ = io.WriteString(conn, "GET "+ownPath+statusWord+" HTTP/1.1\r\nHost: a\r\n\r\n")
					resp, err := http.ReadResponse(br, nil)
					if err != nil {
						t.Fatal(err)
					}
					_, _ = io.Copy(io.Discard, resp.Body)
				}
				began := time.Now()
				_, _ = br.ReadByte()
				if took := time.Since(began); took < c.want || took > c.want+2*time.Second {
					t.Errorf("closed after %s, want %s", took, c.want)
				}
			})
		})
	}
}
