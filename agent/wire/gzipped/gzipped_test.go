package gzipped

import "testing"

func TestEngineGetsItsOwnTagsBack(t *testing.T) {
	for _, tag := range []string{`"1"`, `""`, `"a,b"`, `"abW/"`, `unquoted`, `W/"weak"`} {
		marked := string(appendMarked(nil, []byte(tag)))
		for _, around := range [][2]string{{"", ""}, {`"0", `, `, W/"2"`}, {`W/"0",`, ""}} {
			list, want := around[0]+marked+around[1], around[0]+tag+around[1]
			if got := string(AppendRestored(nil, []byte(list+", "+list))); got != want+", "+want {
				t.Errorf("twice %s was restored to %s, want twice %s", list, got, want)
			}
		}
	}

	// Some clients remove the prefix of a weak tag.
	if got := string(AppendRestored(nil, []byte(`W/"0", "1-usher-gzip"`))); got != `W/"0", "1"` {
		t.Errorf("a tag without its prefix was restored to %s", got)
	}
}

func TestEqualAssetsAreCompressedOnce(t *testing.T) {
	var a Assets
	first, other, second := a.Compress([]byte("a")), a.Compress([]byte("b")), a.Compress([]byte("a"))
	if &first[0] != &second[0] || string(first) == string(other) {
		t.Errorf("a, b and a again became %x, %x and %x, want the first result reused only for a", first, other, second)
	}
}
