package main

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/ushercluster/usher/agent/door/branding"
)

// maxPictureFile is more than any picture may have: whoever names a larger one hears what is possible.
const maxPictureFile = 1 << 20

// readLogo is the value of site.logo for a file; "" is none.
func (c *call) readLogo(path string) (string, error) {
	in := c.stdinReader(c.ctx)
	switch path {
	case "":
		return "", nil
	case "-":
	default:
		f, err := os.Open(path)
		if err != nil {
			return "", failed("name a PNG, JPEG or SVG file", "read a logo: %w", err)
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
		return "", failed("use a PNG, JPEG or SVG picture of at most 32 KiB", "%s: %w", path, err)
	}
	return value, nil
}

// settingText is a setting's value for people: a picture is not spelled out.
func settingText(value string) string {
	kind, text, ok := strings.Cut(value, ";base64,")
	kind, picture := strings.CutPrefix(kind, "data:image/")
	if !ok || !picture {
		return value
	}
	return fmt.Sprintf("a picture of %s (%s)", bytesText(uint64(len(text)*3/4-strings.Count(text, "="))), kind) //nolint:gosec // not negative
}
