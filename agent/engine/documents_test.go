package engine

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/scrub"
)

func TestParseDocumentListSortsShortensAndSkipsBadKeys(t *testing.T) {
	l, err := ParseDocumentList([]byte(`{"documents": [{"key": "b", "error": "one\ntwo"}, {"key": ""}, {"key": "b"},
		{"key": "a", "later": 1, "title": "x` + strings.Repeat("ü", 200) + `"}]}`))
	want := []ListedDocument{{Key: "a", Title: "x" + strings.Repeat("ü", 149)}, {Key: "b", Error: "one two"}}
	if err != nil || !slices.Equal(l.Documents, want) {
		t.Errorf("ParseDocumentList = %+v, %v; want %+v", l, err, want)
	}
	for _, bad := range []string{"<html>", `{"documents": [` + strings.Repeat("{},", MaxListedDocuments) + `{}]}`} {
		if _, err := ParseDocumentList([]byte(bad)); err == nil {
			t.Errorf("ParseDocumentList(%.20s) succeeded, want an error", bad)
		}
	}
}

func TestListHasTheHashThatEarlierReleasesCompute(t *testing.T) {
	l := DocumentList{Documents: []ListedDocument{{Key: "a", Version: "v", Discards: true, Data: time.Unix(1e9, 0)}}}
	if want := uint64(0x823ec323d491fc1b); l.Hash() != want {
		t.Errorf("Hash = %#x, want %#x, or earlier releases reject the list", l.Hash(), want)
	}
}

// FuzzParseDocumentList checks that a list keeps its hash on the way to another node, which would otherwise never accept it.
func FuzzParseDocumentList(f *testing.F) {
	f.Add([]byte(`{"documents": []}`))
	f.Add([]byte("{\"documents\": [{\"key\": \"a\", \"title\": \" <\xff\\ud800\\n\"}]}"))
	f.Fuzz(func(t *testing.T, b []byte) {
		l, err := ParseDocumentList(b)
		if err != nil {
			return
		}
		var received DocumentList
		if sent, err := json.Marshal(l); err != nil || json.Unmarshal(sent, &received) != nil || received.Hash() != l.Hash() {
			t.Errorf("after a round trip through JSON the list is %+v, want the hash of %+v", received, l)
		}
	})
}

// Engines of earlier releases put an app's output, which may contain passwords, into a document's error. The agent must remove them.
func TestPasswordsAreScrubbedFromDocumentErrors(t *testing.T) {
	l, err := ParseDocumentList([]byte(`{"documents": [{"key": "hr", "error": "ConnectionError: postgresql://hr:hunter2@db/hr"}]}`))
	if want := "ConnectionError: postgresql://" + scrub.Mark + "@db/hr"; err != nil || l.Documents[0].Error != want {
		t.Errorf("ParseDocumentList: %+v, %v; want the error %q", l, err, want)
	}
}
