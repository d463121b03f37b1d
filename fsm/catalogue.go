package fsm

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/go-memdb"
)

// Limits on the catalogue.
const (
	MaxCatalogue     = 10_000
	MaxPictureBytes  = 32 << 10
	maxPictures      = 16 << 20 // total bytes of all images, which every node keeps in memory
	maxTitleBytes    = 200
	maxCategoryBytes = 100
	maxAboutBytes    = 1_000
)

// CatalogueEntry describes how the portal displays a document.
type CatalogueEntry struct {
	Meta
	Document string // see Application.DocumentKey
	Title    string // if empty, the document's name is shown
	Text     string
	Category string
	Picture  []byte // optional image; see PictureType
	Hidden   bool   // not listed in the portal, but users can still open it
	By       string // the actor that wrote the row
	At       Stamp
}

// CatalogueEntry returns the entry for a document key, or nil.
func (v View) CatalogueEntry(document string) *CatalogueEntry {
	return get[*CatalogueEntry](v.txn, tableCatalogue, document)
}

// Catalogue returns all entries, sorted by document.
func (v View) Catalogue() []*CatalogueEntry { return catalogueIn(v.txn) }

func catalogueIn(txn *memdb.Txn) []*CatalogueEntry { return all[*CatalogueEntry](txn, tableCatalogue) }

// PictureType detects the media type of an image from its first bytes. It returns "" for anything but PNG, JPEG, GIF and WebP. SVG
// is excluded because it can contain scripts.
func PictureType(b []byte) string {
	for _, k := range []struct{ begin, media string }{
		{"\x89PNG\r\n\x1a\n", "image/png"}, {"\xff\xd8\xff", "image/jpeg"}, {"GIF87a", "image/gif"}, {"GIF89a", "image/gif"},
	} {
		if strings.HasPrefix(string(b[:min(len(b), 8)]), k.begin) {
			return k.media
		}
	}
	if len(b) >= 12 && string(b[:4]) == "RIFF" && string(b[8:12]) == "WEBP" {
		return "image/webp"
	}
	return ""
}

// PutCatalogueEntry creates or updates a document's catalogue entry.
type PutCatalogueEntry struct {
	Entry       CatalogueEntry // Meta, By and At are ignored
	KeepPicture bool           // keep the stored image and ignore Entry.Picture
	If          Match
}

func (*PutCatalogueEntry) kind() Kind { return KindPutCatalogueEntry }
func (c *PutCatalogueEntry) auditSummary() (string, string) {
	return clip(c.Entry.Document, 2*MaxNameBytes), clip(c.Entry.Title, maxTitleBytes)
}

func (c *PutCatalogueEntry) apply(t *tx) *Error {
	row := c.Entry
	old := get[*CatalogueEntry](t.txn, tableCatalogue, row.Document)
	var m Meta
	if old != nil {
		m = old.Meta
	}
	if c.KeepPicture {
		if row.Picture = nil; old != nil {
			row.Picture = old.Picture
		}
	}
	if err := row.check(); err != nil {
		return err
	}
	if err := match(c.If, m, "catalogue entry "+row.Document); err != nil {
		return err
	}
	// Only a new entry or a new image can exceed a limit. A transaction checks the limits once, at its end.
	if !t.deferred && (old == nil || !c.KeepPicture && len(row.Picture) > 0) {
		if err := t.checkCatalogueLimits(&row, old == nil); err != nil {
			return err
		}
	}
	row.Meta, row.By, row.At = t.changed(m), t.actor.String(), t.now
	t.put(tableCatalogue, &row)
	return nil
}

// checkCatalogueLimits rejects a row that would exceed the limit on entries or on total image size.
func (t *tx) checkCatalogueLimits(row *CatalogueEntry, isNew bool) *Error {
	rows, pictures := 0, len(row.Picture)
	for _, other := range catalogueIn(t.txn) {
		if rows++; other.Document != row.Document {
			pictures += len(other.Picture)
		}
	}
	switch {
	case isNew && rows >= MaxCatalogue:
		return refuse(CodeLimit, "the catalogue has %d entries, which is the limit", MaxCatalogue)
	case pictures > maxPictures:
		return refuse(CodeLimit, "all pictures of the catalogue together may have %d MiB: make this one smaller, or remove others",
			maxPictures>>20)
	}
	return nil
}

func (e *CatalogueEntry) check() *Error {
	if !isLine(e.Document, 2*MaxNameBytes) || e.Document == "" {
		return refuse(CodeInvalid, "the name of a document must be one line of 1 to %d bytes", 2*MaxNameBytes)
	}
	for _, f := range []struct {
		name, text string
		most       int
	}{{"title", e.Title, maxTitleBytes}, {"text", e.Text, maxAboutBytes}, {"category", e.Category, maxCategoryBytes}} {
		if !isLine(f.text, f.most) {
			return refuse(CodeInvalid, "%s: the %s must be one line of at most %d bytes", clip(e.Document, 64), f.name, f.most)
		}
	}
	switch {
	case len(e.Picture) > MaxPictureBytes:
		return refuse(CodeInvalid, "%s: the picture has %d bytes, but the limit is %d: make it smaller",
			clip(e.Document, 64), len(e.Picture), MaxPictureBytes)
	case len(e.Picture) > 0 && PictureType(e.Picture) == "":
		return refuse(CodeInvalid, "%s: the picture is neither PNG, JPEG, GIF nor WebP", clip(e.Document, 64))
	}
	return nil
}

// isLine reports whether s is valid UTF-8 without control characters and within the given length in bytes.
func isLine(s string, most int) bool {
	return len(s) <= most && utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r >= 0x7f && r < 0xa0 })
}

func (e *CatalogueEntry) auditFields() []auditField {
	picture := ""
	if len(e.Picture) > 0 {
		picture = fmt.Sprintf("%s, %d bytes", PictureType(e.Picture), len(e.Picture))
	}
	return []auditField{
		{"title", e.Title}, {"text", e.Text}, {"category", e.Category}, {"picture", picture}, {"hidden", strconv.FormatBool(e.Hidden)},
	}
}

var _ auditedRow = (*CatalogueEntry)(nil)

// RemoveCatalogueEntry deletes a catalogue entry. If the portal knows the document from another source, it then shows only the
// document's name.
type RemoveCatalogueEntry struct {
	Document string
	If       Match
}

func (*RemoveCatalogueEntry) kind() Kind { return KindRemoveCatalogueEntry }
func (c *RemoveCatalogueEntry) auditSummary() (string, string) {
	return clip(c.Document, 2*MaxNameBytes), ""
}

func (c *RemoveCatalogueEntry) apply(t *tx) *Error {
	old := get[*CatalogueEntry](t.txn, tableCatalogue, c.Document)
	if old == nil {
		return refuse(CodeNotFound, "the catalogue has no document %q", clip(c.Document, 64))
	}
	if err := match(c.If, old.Meta, "catalogue entry "+c.Document); err != nil {
		return err
	}
	t.del(tableCatalogue, old)
	return nil
}
