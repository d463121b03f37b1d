package license

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// testKey is 32 zero bytes.
func testKey() string { return privatePrefix + strings.Repeat("A", 43) }

func signed(t testing.TB, lines string) string {
	t.Helper()
	b, err := Sign([]byte(lines), testKey())
	testkit.OK(t, err)
	return string(b)
}

const sample = "synthetic sample\nNUMBER_OF_CLUSTER_NODES;2\nNAMED_CALS;25\n"

// The format must not change, because licenses that have been issued must stay valid.
func TestFormatOfSignedLicensesIsUnchanged(t *testing.T) {
	testkit.Golden(t, "testdata/signed.txt", signed(t, sample))
}

func TestSignatureSurvivesWhitespaceChangesByMailPrograms(t *testing.T) {
	whole := signed(t, sample)
	public, err := PublicOf(testKey())
	testkit.OK(t, err)
	at := strings.Index(whole, publicPrefix) + len(public) + 1
	for name, in := range map[string]string{
		"as it is":          whole,
		"CRLF":              strings.ReplaceAll(whole, "\n", "\r\n"),
		"blanks":            "\n\n" + strings.ReplaceAll(whole, "\n", " \t\n\n"),
		"no last line end":  strings.TrimSpace(whole),
		"byte order mark":   "\uFEFF" + whole,
		"signature wrapped": whole[:at+20] + "\n" + whole[at+20:],
	} {
		t.Run(name, func(t *testing.T) {
			f, err := Parse([]byte(in))
			testkit.OK(t, err)
			if f.Signer != public || f.Text != sample || f.Export() != whole || len(f.Lines) != 2 {
				t.Errorf("Parse = %+v, want the original signer, text and export", f)
			}
		})
	}
}

// The test changes each character of a signed file, and removes or repeats each line.
func TestAnyChangeToSignedLicenseIsRejected(t *testing.T) {
	whole := signed(t, sample)
	refused := func(what, in string) {
		t.Helper()
		if f, err := Parse([]byte(in)); err == nil {
			t.Errorf("Parse after the change %q = %+v, want an error", what, f)
		}
	}
	for i := range whole {
		b := []byte(whole)
		b[i] ^= 1
		refused(whole[:i]+"|", string(b))
	}
	lines := strings.SplitAfter(strings.TrimSuffix(whole, "\n"), "\n")
	for i, l := range lines {
		refused("without "+l, strings.Join(lines[:i], "")+strings.Join(lines[i+1:], ""))
		refused("twice "+l, strings.Join(lines[:i], "")+strings.TrimSpace(l)+"\n"+strings.Join(lines[i:], ""))
	}
}

func TestDamagedSignedLicenseGetsSpecificError(t *testing.T) {
	whole := signed(t, sample)
	public, _ := PublicOf(testKey())
	_, other, err := NewKey()
	testkit.OK(t, err)
	for _, c := range []struct{ name, old, now, want string }{
		{"a number", "CALS;25", "CALS;26", "the signature does not match the lines: the file was changed after it was signed"},
		{"a malformed line", "CALS;25", "CALS", "the signature does not match the lines"},
		{"a line more", markSign, "TOKENS;1\n" + markSign, "the signature does not match the lines"},
		{"another signer", public, other, "the signature does not match the lines"},
		{"text before", markBegin, "Dear Ada,\n" + markBegin, "line 1: there is text before -----BEGIN USHER LICENSE-----"},
		{"text after", markEnd, markEnd + "\n\nYours, Bob", "line 11: there is text after -----END USHER LICENSE-----"},
		{"no begin", markBegin + "\n", "", "the line -----BEGIN USHER LICENSE----- is missing"},
		{"no signature", markSign + "\n", "", "the line -----SIGNATURE----- is missing"},
		{"no end", markEnd, "", "the line -----END USHER LICENSE----- is missing"},
		{"two licenses", markEnd, markEnd + "\n" + whole, "line 10: -----BEGIN USHER LICENSE----- is already in line 1"},
		{"nothing signed", whole, markBegin + "\n" + markSign + "\n" + markEnd, "line 2: the signer's key and the signature must follow"},
		{"in another order", whole, markEnd + "\n" + markSign + "\n" + markBegin, "are not in this order"},
		{"a private key", public, testKey(), "line 6: this is a private key"},
		{"half a key", public, public[:40], "line 6: the signer's public key is damaged or cut off"},
		{"half a signature", "\n" + markEnd, "A\n" + markEnd, "line 7: the signature is damaged"},
	} {
		t.Run(c.name, func(t *testing.T) {
			in := strings.Replace(whole, c.old, c.now, 1)
			f, err := Parse([]byte(in))
			if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), testKey()) {
				t.Errorf("Parse = %+v, %v; want an error with %q and without the private key", f, err, c.want)
			}
			if changed := strings.HasPrefix(c.want, "the signature does not match"); changed != errors.Is(err, ErrChanged) {
				t.Errorf("Parse = %v, want ErrChanged: %t", err, changed)
			}
		})
	}
}

func TestSignRejectsInvalidLinesAndKeys(t *testing.T) {
	public, _ := PublicOf(testKey())
	for _, c := range []struct{ name, in, key, want string }{
		{"malformed", "A;1\nB", testKey(), "line 2:"},
		{"a number", "TOKENS;many", testKey(), "line 1: TOKENS is"},
		{"twice", signed(t, sample), testKey(), "it is already signed by " + public},
		{"a public key", sample, public, "this is a public key"},
		{"another text", sample, "usht_abc", "the private key must begin with usher-license-key-"},
		{"a key cut off", sample, testKey()[:50], "the private key is damaged or cut off"},
		{"no room for the signature", "A;" + strings.Repeat("x", MaxBytes-10), testKey(), "the file is over 32768 bytes"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b, err := Sign([]byte(c.in), c.key)
			if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "AAAA") {
				t.Errorf("Sign = %s, %v; want an error with %q and without the private key", b, err, c.want)
			}
		})
	}
}

func TestGeneratedKeySignsLicensesAndHasOnlyOneValidSpelling(t *testing.T) {
	private, public, err := NewKey()
	testkit.OK(t, err)
	if got, err := PublicOf(private + "\n"); got != public || err != nil {
		t.Errorf("PublicOf = %s, %v; want %s", got, err, public)
	}
	if err := CheckPublic(public); err != nil {
		t.Error(err)
	}
	b, err := Sign([]byte(sample), private)
	if err != nil || !bytes.Contains(b, []byte(public)) {
		t.Errorf("Sign = %s, %v; want a license with the public key", b, err)
	}
	// Each key must have only one valid spelling, because trusted keys are compared as text.
	for _, text := range []string{
		"", private, public + "\n", " " + public, public + "=", public[:len(public)-1], strings.ToUpper(public),
		publicPrefix + strings.Repeat("A", 42) + "B",
	} {
		if err := CheckPublic(text); err == nil || strings.Contains(err.Error(), private) {
			t.Errorf("CheckPublic(%q) = %v, want an error without the private key", text, err)
		}
	}
}
