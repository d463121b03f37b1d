//go:build linux

package console

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
)

// visitor simulates a browser: it fetches console pages and polls them for updates as the console's script does.
type visitor struct {
	http *http.Client
	root string // http://host:port/console/
}

func signIn(root, token string) (*visitor, error) {
	jar, err := cookiejar.New(nil)
	if err != nil {
		return nil, err
	}
	v := &visitor{&http.Client{Jar: jar, Transport: &http.Transport{MaxIdleConnsPerHost: 1000, DisableCompression: true}}, root}
	resp, err := v.http.PostForm(root+"enter", url.Values{"token": {token}, "to": {root + "rules"}})
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK || strings.HasSuffix(resp.Request.URL.Path, "enter") {
		return nil, fmt.Errorf("sign in: %s at %s", resp.Status, resp.Request.URL)
	}
	return v, nil
}

// get fetches a page. has maps the parts that the visitor already has to their versions; if it is nil, get requests the whole page.
func (v *visitor) get(ctx context.Context, page string, has map[string]string, header ...string) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, v.root+page, http.NoBody)
	if err != nil {
		return nil, err
	}
	if len(header) == 2 {
		r.Header.Set(header[0], header[1])
	}
	if has != nil {
		var all []string
		for name, version := range has {
			all = append(all, name+"="+version)
		}
		r.Header.Set("Usher-Parts", strings.Join(all, " "))
	}
	resp, err := v.http.Do(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("/console/%s: %s", page, resp.Status)
	}
	return body, err
}

var partOf = regexp.MustCompile(`data-part="([^"]*)" data-version="([^"]*)"`)

// follow polls a page for updates until ctx ends, and passes each response to got.
func (v *visitor) follow(ctx context.Context, page string, got func([]byte)) error {
	body, err := v.get(ctx, page, nil)
	has := map[string]string{}
	for ; err == nil; body, err = v.get(ctx, page, has) {
		for _, p := range partOf.FindAllSubmatch(body, -1) {
			has[string(p[1])] = string(p[2])
		}
		got(body)
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// open loads the pages, calls f, and keeps polling them until f returns.
func (v *visitor) open(ctx context.Context, pages []string, got func(int, []byte), f func() error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var all, there sync.WaitGroup
	there.Add(len(pages))
	for i, page := range pages {
		all.Go(func() {
			var once sync.Once
			defer once.Do(there.Done)
			if err := v.follow(ctx, page, func(b []byte) { once.Do(there.Done); got(i, b) }); err != nil {
				cancel(err)
			}
		})
	}
	there.Wait()
	err := f()
	if failed := context.Cause(ctx); failed != nil {
		err = failed
	}
	cancel(nil)
	all.Wait()
	return err
}

// cost returns this process's CPU use, in percent of a core, while the pages are open.
func (v *visitor) cost(ctx context.Context, d time.Duration, pages ...string) (percent float64, err error) {
	err = v.open(ctx, pages, func(int, []byte) {}, func() error {
		_ = cadence.Sleep(ctx, time.Second) // excludes the cost of opening the pages
		from, began := processor(), time.Now()
		_ = cadence.Sleep(ctx, d)
		percent = 100 * (processor() - from).Seconds() / time.Since(began).Seconds()
		return ctx.Err()
	})
	return percent, err
}

// visible calls change and returns how long it takes for text to appear on all pages.
func (v *visitor) visible(ctx context.Context, pages []string, text string, change func() error) (took time.Duration, err error) {
	seen := make(chan int, 1000)
	err = v.open(ctx, pages, func(i int, b []byte) {
		if bytes.Contains(b, []byte(text)) {
			seen <- i
		}
	}, func() error {
		_ = cadence.Sleep(ctx, time.Second)
		began, left := time.Now(), map[int]bool{}
		for i := range pages {
			left[i] = true
		}
		if err := change(); err != nil {
			return err
		}
		for len(left) > 0 {
			select {
			case i := <-seen:
				delete(left, i)
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(20 * time.Second):
				return fmt.Errorf("%d pages never show %s", len(left), text)
			}
		}
		took = time.Since(began)
		return nil
	})
	return took, err
}

// processor returns the CPU time that this process has used.
func processor() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
