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

// A logo is part of each page, as a data: address in <img>. So a page needs no second request, which a door that refuses its user
// or is about to stop might not answer, and an SVG has no address of its own at which a browser would run its scripts.

// maxLogoSide bounds width and height: a few bytes may unpack to a picture that no browser can hold.
const maxLogoSide = 4096

// ReadLogo makes the value of the setting from the bytes of a picture.
func ReadLogo(b []byte) (string, error) {
	spec, _ := fsm.SchemaOf(Logo)
	if int64(len(b)) > spec.Max {
		return "", fmt.Errorf("the picture has over %d KiB: make it smaller", spec.Max>>10)
	}
	kind, err := kindOf(b)
	if err != nil {
		return "", err
	}
	return "data:image/" + kind + ";base64," + base64.StdEncoding.EncodeToString(b), nil
}

// checkLogo makes sure that the bytes are what the address says: others than ReadLogo may have made it.
func checkLogo(value string) error {
	if value == "" {
		return nil
	}
	said, text, _ := strings.Cut(strings.TrimPrefix(value, "data:image/"), ";base64,")
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return fmt.Errorf("it is no picture in base64: %w", err)
	}
	kind, err := kindOf(b)
	if err == nil && kind != said {
		err = fmt.Errorf("it says image/%s, and the picture is image/%s", said, kind)
	}
	return err
}

// kindOf is the kind of a picture that may be a logo, by its bytes.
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
		return "", fmt.Errorf("the picture is broken: %w", err)
	case c.Width > maxLogoSide || c.Height > maxLogoSide:
		return "", fmt.Errorf("the picture is %d by %d pixels, and at most %d by %[3]d are possible", c.Width, c.Height, maxLogoSide)
	}
	return kind, nil
}
