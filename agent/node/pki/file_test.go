package pki

import (
	"encoding/pem"
	"strings"
	"testing"
)

func TestParsePEM(t *testing.T) {
	block := string(pem.EncodeToMemory(&pem.Block{Type: pemCert, Bytes: []byte("body")}))
	cases := []struct {
		name, text string
		blocks     int
	}{
		{"one", block, 1},
		{"two", block + block, 2},
		{"second cut short", block + block[:len(block)-5], 0},
		{"trailing text", block + "x", 0},
		{"other type", strings.ReplaceAll(block, pemCert, pemKey), 0},
		{"empty", "", 0},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			got, err := parsePEM([]byte(c.text), pemCert)
			if len(got) != c.blocks || (err == nil) != (c.blocks > 0) {
				t.Errorf("%d blocks, %v", len(got), err)
			}
		})
	}
}
