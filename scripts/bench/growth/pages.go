//go:build linux

package growth

import (
	"context"
	"errors"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"strings"
)

var (
	pageLink = regexp.MustCompile(`href="(/console/[^"?#]*)`)
	instance = regexp.MustCompile(`[^/]*\d[^/]*|(settings)/[^/]*`) // a part of a path that names an object
)

// pages follows the console's links, and returns an action for one page of each kind.
func (s *site) pages(ctx context.Context) (all []action, _ error) {
	client, err := s.signIn(ctx)
	if err != nil {
		return nil, err
	}

	seen := map[string]bool{}
	for queue := []string{"/console/"}; len(queue) > 0; queue = queue[1:] {
		path := queue[0]
		kind := instance.ReplaceAllString(path, "$1*")
		if seen[kind] {
			continue
		}
		seen[kind] = true

		body, err := s.fetch(ctx, client, path)
		if err != nil {
			return nil, err
		}
		if body == "" {
			continue
		}

		all = append(all, action{name: page + kind, do: func(ctx context.Context) error {
			_, err := s.fetch(ctx, client, path)
			return err
		}})
		for _, m := range pageLink.FindAllStringSubmatch(body, -1) {
			queue = append(queue, html.UnescapeString(m[1]))
		}
	}
	return all, nil
}

func (s *site) signIn(ctx context.Context) (*http.Client, error) {
	out, err := s.usher(ctx, "token create console --role admin --quiet")
	if err != nil {
		return nil, err
	}
	jar, err := cookiejar.New(nil)
	if err != nil {
		return nil, err
	}

	client := &http.Client{Jar: jar}
	resp, err := client.PostForm("http://"+s.agent.API+"/console/enter", url.Values{"token": {strings.TrimSpace(out)}})
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("sign in to the console: %s", resp.Status)
	}
	return client, errors.Join(err, resp.Body.Close())
}

// fetch returns a page, or "" for other content.
func (s *site) fetch(ctx context.Context, client *http.Client, path string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+s.agent.API+path, http.NoBody)
	if err != nil {
		return "", err
	}
	resp, err := client.Do(r)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	switch {
	case resp.StatusCode >= http.StatusInternalServerError:
		return "", fmt.Errorf("%s: %s", path, resp.Status)
	case resp.StatusCode != http.StatusOK || !strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html"):
		return "", err
	}
	return string(body), err
}
