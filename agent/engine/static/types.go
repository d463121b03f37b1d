package static

import (
	"bytes"
	"net/http"
	"path"
	"strings"
	"unicode/utf8"
)

// startSize is how much of a file decides its type. A page must declare its encoding within that many bytes (HTML 4.2.5.4).
const startSize = 1024

const (
	office       = "application/vnd.openxmlformats-officedocument."
	openDocument = "application/vnd.oasis.opendocument."
)

// mediaTypes has the types by extension. Package mime reads each machine's own tables, so nodes would disagree.
var mediaTypes = map[string]string{
	".html": "text/html", ".htm": "text/html", ".css": "text/css", ".js": "text/javascript", ".mjs": "text/javascript",
	".csv": "text/csv", ".txt": "text/plain", ".ics": "text/calendar", ".vtt": "text/vtt", ".shtml": "text/html",

	".json": "application/json", ".map": "application/json", ".webmanifest": "application/manifest+json", ".xml": "application/xml",
	".xsl": "application/xml", ".xhtml": "application/xhtml+xml", ".rss": "application/rss+xml", ".atom": "application/atom+xml",
	".xslt": "application/xml", ".geojson": "application/geo+json", ".wasm": "application/wasm",

	".pdf": "application/pdf", ".epub": "application/epub+zip", ".rtf": "application/rtf", ".eml": "message/rfc822",
	".doc": "application/msword", ".xls": "application/vnd.ms-excel", ".ppt": "application/vnd.ms-powerpoint",
	".docx": office + "wordprocessingml.document", ".xlsx": office + "spreadsheetml.sheet",
	".pptx": office + "presentationml.presentation", ".odt": openDocument + "text", ".ods": openDocument + "spreadsheet",
	".odp": openDocument + "presentation",

	".zip": "application/zip", ".gz": "application/gzip", ".bin": "application/octet-stream", ".exe": "application/octet-stream",
	".jar": "application/octet-stream", ".whl": "application/octet-stream", ".apk": "application/vnd.android.package-archive",

	".svg": "image/svg+xml", ".png": "image/png", ".jpg": "image/jpeg", ".jpeg": "image/jpeg", ".gif": "image/gif",
	".webp": "image/webp", ".avif": "image/avif", ".tif": "image/tiff", ".tiff": "image/tiff", ".ico": "image/x-icon",
	".woff": "font/woff", ".woff2": "font/woff2",

	".mp3": "audio/mpeg", ".m4a": "audio/mp4", ".ogg": "audio/ogg", ".opus": "audio/ogg", ".flac": "audio/flac", ".wav": "audio/wav",
	".mp4": "video/mp4", ".webm": "video/webm", ".mov": "video/quicktime", ".m3u8": "application/vnd.apple.mpegurl",
}

// contentType returns the Content-Type of a file whose first bytes, up to startSize, are start.
func contentType(name string, start []byte) string {
	mediaType, isKnown := mediaTypes[strings.ToLower(path.Ext(name))]
	if !isKnown {
		mediaType = http.DetectContentType(start)
	}

	// Only its name makes a file a page, because a page can run scripts.
	isText := strings.HasPrefix(mediaType, "text/")
	if isText && !isKnown {
		mediaType = "text/plain"
	}

	// The header's charset would override the file's own declaration.
	if isText && beginsAsUTF8(start) && !declaresOtherCharset(mediaType, start) {
		return mediaType + "; charset=utf-8"
	}
	return mediaType
}

// beginsAsUTF8 reports whether the start of a file is valid UTF-8, except for a last character that startSize has cut.
func beginsAsUTF8(start []byte) bool {
	if len(start) == startSize {
		start = bytes.TrimRightFunc(start, func(r rune) bool { return r == utf8.RuneError })
	}
	return utf8.Valid(start)
}

// declaresOtherCharset reports whether a page or a style sheet names an encoding other than UTF-8.
func declaresOtherCharset(mediaType string, start []byte) bool {
	if mediaType != "text/html" && mediaType != "text/css" {
		return false
	}

	word := "charset="
	if mediaType == "text/css" {
		word = "@charset"
	}

	_, rest, isDeclared := bytes.Cut(bytes.ReplaceAll(bytes.ToLower(start), []byte(" "), nil), []byte(word))
	return isDeclared && !bytes.HasPrefix(bytes.TrimLeft(rest, `"'`), []byte("utf"))
}
