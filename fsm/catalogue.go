package fsm

import (
	"strings"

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
