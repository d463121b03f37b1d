package run

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"
)

func TestMask(t *testing.T) {
	secrets := []string{"abc", "abcabd", "x=1", "", "long-secret"}
	for in, want := range map[string]string{
		"":                     "",
		"nothing":              "nothing",
		"abc":                  "***",
		"ababcab":              "ab***",
		"abcabc":               "******",
		"abcabd abca":          "*** ***",
		"Bearer long-secret\n": "Bearer ***\n",
		"cut: long-se":         "cut: ***",
		"x=x=1x":               "x=***x",
	} {
		for size := 1; size <= len(in)+1; size++ { // for every write size
			var out bytes.Buffer
			m := newMask(&out, secrets)
			for rest := in; rest != ""; {
				n := min(size, len(rest))
				if wrote, err := m.Write([]byte(rest[:n])); wrote != n || err != nil {
					t.Fatalf("%d, %v", wrote, err)
				}
				rest = rest[n:]
			}
			m.end()
			if out.String() != want {
				t.Errorf("%q in pieces of %d: %q, want %q", in, size, &out, want)
			}
		}
	}
}

// Secrets that a server echoes are redacted, both in the body and in error messages.
func TestServerThatRepeats(t *testing.T) {
	const secret = "hunter2-hunter2"
	call := Call{URL: "http://site/", Header: []Header{{"Authorization", "Bearer " + secret}}, Secrets: []string{secret}}
	for _, broken := range []bool{false, true} {
		c := site(t, func(w http.ResponseWriter, r *http.Request) {
			said := r.Header.Get("Authorization")
			if !broken {
				io.WriteString(w, said)
				return
			}
			conn, _, err := http.NewResponseController(w).Hijack()
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			io.WriteString(conn, "HTTP/1.1 200 OK\r\n"+said+"\r\n\r\n")
		})
		var out bytes.Buffer
		err := c.Do(t.Context(), call, &out)
		told := out.String()
		if err != nil {
			told += err.Error()
		}
		if strings.Contains(told, "hunter2") || !strings.Contains(told, "Bearer ***") || (err != nil) != broken {
			t.Errorf("broken %t: %q, %v", broken, &out, err)
		}
	}
}
