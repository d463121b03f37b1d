package branding

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"image/jpeg"
	"image/png"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// The logo is embedded in each page as a data: URL in an <img> element. This avoids a second request, which might fail if the door
// has denied the user or is shutting down. It also means that an SVG logo has no URL of its own, at which a browser would run its
// scripts.

// maxLogoSide limits the width and height in pixels, because a small file can decompress to an image too large for a browser.
const maxLogoSide = 4096

// ReadLogo validates an image and encodes it as a value for the logo setting.
func ReadLogo(b []byte) (string, error) {
	spec, _ := fsm.SchemaOf(Logo)
	if int64(len(b)) > spec.Max {
		return "", fmt.Errorf("the image is larger than %d KiB: use a smaller one", spec.Max>>10)
	}
	kind, err := kindOf(b)
	if err != nil {
		return "", err
	}
	return "data:image/" + kind + ";base64," + base64.StdEncoding.EncodeToString(b), nil
}

// checkLogo verifies that a data: URL contains an image of the declared type. The value may not have come from ReadLogo.
func checkLogo(value string) error {
	if value == "" {
		return nil
	}
	declared, text, _ := strings.Cut(strings.TrimPrefix(value, "data:image/"), ";base64,")
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return fmt.Errorf("the value is not a base64-encoded image: %w", err)
	}
	kind, err := kindOf(b)
	if err == nil && kind != declared {
		err = fmt.Errorf("the declared type is image/%s, but the content is image/%s", declared, kind)
	}
	return err
}

// kindOf detects an image's MIME subtype from its content. It returns an error if the image is not acceptable as a logo.
func kindOf(b []byte) (string, error) {
	kind, read := "", png.DecodeConfig
	switch {
	case bytes.HasPrefix(b, []byte("\x89PNG\r\n\x1a\n")):
		kind = "png"
	case bytes.HasPrefix(b, []byte("\xff\xd8\xff")):
		kind, read = "jpeg", jpeg.DecodeConfig
	default:
		return "svg+xml", checkSVG(b)
	}
	c, err := read(bytes.NewReader(b))
	switch {
	case err != nil:
		return "", fmt.Errorf("the image is corrupt: %w", err)
	case c.Width > maxLogoSide || c.Height > maxLogoSide:
		return "", fmt.Errorf("the image is %d by %d pixels, but the maximum is %d by %[3]d", c.Width, c.Height, maxLogoSide)
	}
	return kind, nil
}
