package fsm

import (
	"fmt"
	"testing"
)

// TestPicturesOfTheCatalogue checks the limit on the total size of images, which every node keeps in memory. A replaced image does
// not count.
func TestPicturesOfTheCatalogue(t *testing.T) {
	r := newReplica(t).init()
	r.upgrade(levelPortal)
	picture := make([]byte, MaxPictureBytes)
	copy(picture, "\xff\xd8\xff")
	put := func(i int) *PutCatalogueEntry {
		return &PutCatalogueEntry{Entry: CatalogueEntry{Document: fmt.Sprint(i), Picture: picture}}
	}
	const most = maxPictures / MaxPictureBytes
	for i := range most {
		r.must(put(i))
	}
	r.must(put(0))
	r.refused(CodeLimit, put(most))
	r.must(&PutCatalogueEntry{Entry: CatalogueEntry{Document: fmt.Sprint(most)}})
	r.must(&PutCatalogueEntry{Entry: CatalogueEntry{Document: "0"}})
	r.must(put(most))
}
