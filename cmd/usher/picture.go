package main

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/ushercluster/usher/agent/door/branding"
)

// maxPictureFile is how many bytes of a logo file are read. It exceeds the size limit for logos, so that validation can report an
// oversized file.
const maxPictureFile = 1 << 20

// readLogo converts an image file to a value for site.logo. An empty path yields an empty value.
func (c *call) readLogo(path string) (string, error) {
	in := c.stdinReader(c.ctx)
	switch path {
	case "":
		return "", nil
	case "-":
	default:
		f, err := os.Open(path)
		if err != nil {
			return "", failed("specify a PNG, JPEG or SVG file", "read a logo: %w", err)
		}
		defer f.Close()
		in = f
	}
	b, err := io.ReadAll(io.LimitReader(in, maxPictureFile))
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	value, err := branding.ReadLogo(b)
	if err != nil {
		return "", failed("use a PNG, JPEG or SVG image of at most 32 KiB", "%s: %w", path, err)
	}
	return value, nil
}

// settingText formats a setting's value for display. An image is shown by its size and type.
func settingText(value string) string {
	kind, text, ok := strings.Cut(value, ";base64,")
	kind, picture := strings.CutPrefix(kind, "data:image/")
	if !ok || !picture {
		return value
	}
	return fmt.Sprintf("an image of %s (%s)", bytesText(uint64(len(text)*3/4-strings.Count(text, "="))), kind) //nolint:gosec // not negative
}
