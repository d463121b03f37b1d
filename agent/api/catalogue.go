package api

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"time"
)

// CatalogueSpec defines how the portal shows a document.
type CatalogueSpec struct {
	Title    string `json:"title,omitempty"` // defaults to the document's name
	Text     string `json:"text,omitempty"`
	Category string `json:"category,omitempty"`
	Hidden   bool   `json:"hidden,omitempty"` // the portal does not list it, but it can still be opened
}

// CatalogueChange is the body of PUT /v1/catalogue/{document}.
type CatalogueChange struct {
	CatalogueSpec
	Picture *Picture `json:"picture,omitempty"` // if omitted, the image is kept; if empty, it is removed
}

// CatalogueEntry is how the portal shows a document.
type CatalogueEntry struct {
	Meta
	Row
	Document string `json:"document"` // the document's key
	CatalogueSpec
	PictureType  string    `json:"picture_type,omitempty"` // such as image/png; absent if there is no image
	PictureBytes int       `json:"picture_bytes,omitempty"`
	By           string    `json:"by"`
	At           time.Time `json:"at,omitzero"`
}

// Picture is a PNG, JPEG, GIF or WebP image. In JSON it is encoded as Base64.
type Picture []byte

// MarshalText implements encoding.TextMarshaler.
func (p Picture) MarshalText() ([]byte, error) {
	return base64.StdEncoding.AppendEncode(nil, p), nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *Picture) UnmarshalText(text []byte) error {
	b, err := base64.StdEncoding.AppendDecode(Picture{}, text)
	if err != nil {
		return fmt.Errorf("an image must be encoded as Base64: %w", err)
	}
	*p = b
	return nil
}

// Catalogue lists the portal's catalogue entries, sorted by document key.
func (c *Client) Catalogue(ctx context.Context, opts ...Option) (List[CatalogueEntry], error) {
	return c.get[List[CatalogueEntry]](ctx, "/v1/catalogue", opts)
}

// CatalogueEntry returns the catalogue entry of one document.
func (c *Client) CatalogueEntry(ctx context.Context, document string, opts ...Option) (CatalogueEntry, error) {
	return c.get[CatalogueEntry](ctx, "/v1/catalogue/"+segment(document), opts)
}

// PutCatalogueEntry changes how the portal shows a document; see IfAbsent and IfMatch.
func (c *Client) PutCatalogueEntry(ctx context.Context, document string, e CatalogueChange, opts ...Option) (CatalogueEntry, error) {
	return c.exchange[CatalogueEntry](ctx, http.MethodPut, "/v1/catalogue/"+segment(document), e, opts)
}

// RemoveCatalogueEntry removes a document's entry. The portal then shows only the document's name.
func (c *Client) RemoveCatalogueEntry(ctx context.Context, document string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/catalogue/"+segment(document), nil, opts)
	return err
}
