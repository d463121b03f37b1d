//go:build linux

package door

import (
	"embed"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
)

// The workload day imitates signed-in users of a dashboard. This file has what they request; dayload.go has the users.

// Of this many requests, one comes without a session cookie, and one with the cookie of a session that has ended.
const (
	opensEvery   = 100
	returnsEvery = 1000
)

// resource is one kind of request in a day, with its response.
type resource struct {
	share  int // of a hundred requests
	name   string
	dest   string // the request's Sec-Fetch-Dest
	posted int    // bytes of the request's body
	status int    // 304 is for a browser that sends the response's ETag
	kind   string // the response's Content-Type
	size   int
	fill   func(size int) []byte
	packs  bool // every proxy must compress the response
}

const (
	htmlType   = "text/html; charset=utf-8"
	scriptType = "text/javascript; charset=utf-8"
	jsonType   = "application/json"
)

var resources = [...]resource{
	{share: 4, name: "page", dest: "document", status: http.StatusOK, kind: htmlType, size: 20 * kib, fill: tableRows, packs: true},
	{share: 8, name: "widget.js", dest: "script", status: http.StatusOK, kind: scriptType, size: 12 * kib, fill: sourceCode, packs: true},
	{share: 2, name: "vendor.js", dest: "script", status: http.StatusOK, kind: scriptType, size: 90 * kib, fill: sourceCode, packs: true},
	{share: 4, name: "site.css", dest: "style", status: http.StatusOK, kind: "text/css", size: 8 * kib, fill: sourceCode, packs: true},
	{share: 18, name: "cached.js", dest: "script", status: http.StatusNotModified, kind: scriptType, size: 12 * kib, fill: sourceCode, packs: true},
	{share: 12, name: "icon.png", dest: "image", status: http.StatusOK, kind: "image/png", size: 2 * kib, fill: pattern},
	{share: 8, name: "chart.png", dest: "image", status: http.StatusOK, kind: "image/png", size: 30 * kib, fill: pattern},
	{share: 2, name: "sans.woff2", dest: "font", status: http.StatusOK, kind: "font/woff2", size: 24 * kib, fill: pattern},
	{share: 20, name: "state", dest: "empty", status: http.StatusOK, kind: jsonType, size: 400, fill: jsonRows},
	{share: 15, name: "rows", dest: "empty", status: http.StatusOK, kind: jsonType, size: 6 * kib, fill: jsonRows, packs: true},
	{share: 5, name: "select", dest: "empty", posted: 300, status: http.StatusOK, kind: jsonType, size: 200, fill: jsonRows},
	{share: 2, name: "missing.png", dest: "image", status: http.StatusNotFound, kind: htmlType, size: 150, fill: tableRows},
}

const dayPath = "/day/"

// path returns the resource's path below documentPath. It is not a static file if it has a query.
func (r *resource) path() string {
	if r.isStatic() {
		return dayPath + r.name
	}
	return dayPath + r.name + "?region=north&year=2026"
}

func (r *resource) isStatic() bool {
	return r.dest != "document" && r.dest != "empty" && r.status != http.StatusNotFound
}

func (r *resource) method() string {
	if r.posted > 0 {
		return http.MethodPost
	}
	return http.MethodGet
}

// dayTag is the ETag of every static file.
const dayTag = `"5f2c9a1e"`

// response returns the backend's response to a request whose If-None-Match is tag.
func (r *resource) response(tag string) []byte {
	status, body, caching := r.status, r.fill(r.size), "Cache-Control: no-store\r\n"
	if r.isStatic() {
		status, caching = http.StatusOK, "Cache-Control: no-cache\r\nETag: "+dayTag+"\r\n"
	}

	content := "Content-Type: " + r.kind + "\r\nContent-Length: " + strconv.Itoa(len(body)) + "\r\n"
	if tag == dayTag || tag == "W/"+dayTag {
		status, content, body = http.StatusNotModified, "", nil
	}
	return fmt.Appendf(nil, "HTTP/1.1 %d %s\r\nServer: bench\r\nDate: Thu, 01 Jan 2026 00:00:00 GMT\r\n%s%s\r\n%s",
		status, http.StatusText(status), caching, content, body)
}

// browserFields returns the headers that a browser sends for the resource, besides Host, Cookie and If-None-Match.
func (r *resource) browserFields(host string) [][2]string {
	accept, mode := "*/*", "no-cors"
	switch r.dest {
	case "document":
		accept, mode = "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,image/apng,*/*;q=0.8", "navigate"
	case "image":
		accept = "image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8"
	case "empty", "font":
		mode = "cors"
	}

	fields := [][2]string{
		{"sec-ch-ua-platform", `"Windows"`},
		{"user-agent", "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/150.0.0.0 Safari/537.36"},
		{"sec-ch-ua", `"Chromium";v="150", "Google Chrome";v="150", "Not_A Brand";v="99"`}, {"sec-ch-ua-mobile", "?0"},
		{"accept", accept}, {"sec-fetch-site", "same-origin"}, {"sec-fetch-mode", mode}, {"sec-fetch-dest", r.dest},
		{"referer", "https://" + host + documentPath + resources[0].path()},
		{"accept-encoding", "gzip, deflate, br, zstd"}, {"accept-language", "en-US,en;q=0.9"},
	}
	if r.posted > 0 {
		fields = append(fields, [][2]string{
			{"origin", "https://" + host}, {"content-type", jsonType}, {"content-length", strconv.Itoa(r.posted)},
		}...)
	}
	return fields
}

// dayOrder returns the indexes of a hundred resources in their shares, shuffled.
func dayOrder(seed uint64) (order []int) {
	for i, r := range resources {
		order = append(order, slices.Repeat([]int{i}, r.share)...)
	}
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	return order
}

// sources stand in for scripts and styles, because source code of any language compresses about as well.
//
//go:embed *.go
var sources embed.FS

func sourceCode(size int) (text []byte) {
	files, _ := sources.ReadDir(".") // Embedded files can always be read.
	for _, f := range files {
		content, _ := sources.ReadFile(f.Name())
		text = append(text, content...)
	}
	return text[len(text)-size:]
}

func jsonRows(size int) []byte {
	return rows(size, `{"id":%d,"region":%q,"units":%d,"revenue":%.2f},`)
}

func tableRows(size int) []byte {
	return rows(size, "<tr id=\"row-%d\"><td>%s</td><td class=\"number\">%d</td><td class=\"number\">%.2f</td></tr>\n")
}

// rows returns size bytes of sales figures, always the same.
func rows(size int, format string) (text []byte) {
	random := rand.New(rand.NewPCG(1, 0))
	regions := []string{"North", "South", "East", "West", "Central", "Overseas"}
	for len(text) < size {
		text = fmt.Appendf(text, format, random.IntN(100_000), regions[random.IntN(len(regions))], random.IntN(500), 1e5*random.Float64())
	}
	return text[:size]
}
