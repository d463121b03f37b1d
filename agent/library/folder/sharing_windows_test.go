package folder

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/windows"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/content"
)

// holdOpen opens a file as another program would.
func (b *testFolder) holdOpen(name string, access, share uint32) *os.File {
	b.t.Helper()
	h, err := windows.CreateFile(windows.StringToUTF16Ptr(filepath.Join(b.dir, name)), access, share, nil, windows.OPEN_EXISTING, 0, 0)
	testkit.OK(b.t, err)
	file := os.NewFile(uintptr(h), name)
	b.t.Cleanup(func() { file.Close() })
	return file
}

func TestSharingModeDecidesWhetherOpenFileBlocksReplacement(t *testing.T) {
	for name, tt := range map[string]struct {
		access, share uint32
		writers       Writers
		blocks        bool
	}{
		"an engine reads":         {windows.GENERIC_READ, windows.FILE_SHARE_READ, NoWriters, true},
		"a virus scanner reads":   {windows.GENERIC_READ, shareAll, NoWriters, false},
		"a writer admits readers": {windows.GENERIC_WRITE, windows.FILE_SHARE_READ, SomeWriters, true},
		"a writer admits no one":  {windows.GENERIC_WRITE, 0, SomeWriters, true},
	} {
		t.Run(name, func(t *testing.T) {
			b := open(t, t.TempDir())
			b.put("d/a", "one")
			file, next := b.holdOpen("d/a", tt.access, tt.share), b.files([]string{"d/a", "two"})
			if writers, blocks := b.Writers("d/a"), b.Blocks(next[0], 0); writers != tt.writers || blocks != tt.blocks {
				t.Errorf("Writers = %v and Blocks = %t, want %v and %t", writers, blocks, tt.writers, tt.blocks)
			}
			if _, err := b.Take(t.Context(), "d/a", func(content.ID) {}); errors.Is(err, content.ErrChanged) != (tt.share == 0) {
				t.Errorf("Take = %v, want ErrChanged: %t", err, tt.share == 0)
			}
			if left, err := b.Put(next); err != nil || (len(left) == 1 && left[0].Waits) != tt.blocks {
				t.Errorf("Put = %v, %v; want the version to wait: %t", left, err, tt.blocks)
			}
			file.Close()
			b.put("d/a", "two")
			b.want("d/a", "two")
			if !b.Has(idOf("one")) || len(b.aside()) > 0 {
				t.Errorf("Put set aside %v, want the old file kept as a past version", b.aside())
			}
		})
	}
}

func TestPutWaitsForFileOpenedAfterLockCheck(t *testing.T) {
	b := openWith(t, Config{Dir: t.TempDir(), Locked: func(string) bool { return false }})
	b.put("a", "one")
	file := b.holdOpen("a", windows.GENERIC_READ, windows.FILE_SHARE_READ)
	if left, err := b.Put(b.files([]string{"a", "two"})); err != nil || len(left) != 1 || !left[0].Waits {
		t.Errorf("Put = %v, %v; want the version to wait", left, err)
	}
	b.want("a", "one")
	file.Close()
	b.put("a", "two")
	b.want("a", "two")
}

func TestReplacedFileIsNeverMissing(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a", "one")
	b.cfg.step = func() {
		if _, err := os.Stat(filepath.Join(b.dir, "a")); err != nil {
			t.Error(err)
		}
	}
	b.put("a", "two")
	b.want("a", "two")
}

func TestPutReplacesReadOnlyFilesAndLongPaths(t *testing.T) {
	b, long := open(t, t.TempDir()), strings.Repeat("a long name/", 30)+"a"
	b.put("a", "one", long, "two")
	testkit.OK(t, os.Chmod(filepath.Join(b.dir, "a"), 0o400))
	b.put("a", "three", long, "four")
	b.want("a", "three", long, "four")
}

func descriptor(t *testing.T, text string) *windows.SECURITY_DESCRIPTOR {
	t.Helper()
	sd, err := windows.SecurityDescriptorFromString(text)
	testkit.OK(t, err)
	return sd
}

func TestPermissionsThatAreNotInheritedAreDetected(t *testing.T) {
	for text, want := range map[string]bool{
		"D:AI(A;ID;FA;;;SY)(A;ID;FR;;;BU)": false,
		"D:AI(D;;FR;;;BG)(A;ID;FR;;;BU)":   true,
		"D:PAI(A;;FA;;;SY)":                true,
		"D:(A;;FA;;;WD)":                   false,
		"O:SY":                             false,
	} {
		if got := isOwnAccess(descriptor(t, text)); got != want {
			t.Errorf("isOwnAccess(%s) = %t, want %t", text, got, want)
		}
	}
}

func needsRealWindows(t *testing.T, why string) {
	t.Helper()
	if windows.NewLazySystemDLL("ntdll.dll").NewProc("wine_get_version").Find() == nil {
		t.Skip("Wine " + why)
	}
}

// restrict gives a file a protected ACL for the current user, plus the entries in more.
func (b *testFolder) restrict(name, more string) {
	b.t.Helper()
	me, err := windows.GetCurrentProcessToken().GetTokenUser()
	testkit.OK(b.t, err)
	list, _, err := descriptor(b.t, "D:P(A;OICI;FA;;;"+me.User.Sid.String()+")"+more).DACL()
	if err := errors.Join(err, windows.SetNamedSecurityInfo(filepath.Join(b.dir, name), windows.SE_FILE_OBJECT,
		windows.DACL_SECURITY_INFORMATION|windows.PROTECTED_DACL_SECURITY_INFORMATION, nil, nil, list, nil)); err != nil {
		b.t.Fatal(err)
	}
}

func (b *testFolder) access(name string) string {
	b.t.Helper()
	sd, err := windows.GetNamedSecurityInfo(filepath.Join(b.dir, name), windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)
	testkit.OK(b.t, err)
	return sd.String()
}

// Wine stores only the rights of the owner and of Everyone, which is enough here.
func TestReplacedFileKeepsPermissions(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("private", "one", "public", "two")
	b.restrict("private", "")
	b.restrict("public", "(A;;FR;;;WD)")
	private, public := b.access("private"), b.access("public")
	b.put("private", "three", "public", "four")
	if private == public || b.access("private") != private || b.access("public") != public {
		t.Errorf("after Put, the permissions are %s and %s, want the two different ones %s and %s",
			b.access("private"), b.access("public"), private, public)
	}
}

func TestNewFileInheritsPermissions(t *testing.T) {
	needsRealWindows(t, "does not implement inheritance")
	b := open(t, t.TempDir())
	b.put("finance/a", "one")
	b.restrict("finance", "(A;OICI;FR;;;BG)")
	b.put("finance/a", "", "finance/b", "one") // The directory is empty in between.
	if got := b.access("finance/b"); !strings.Contains(got, "(A;ID;FR;;;BG)") || strings.Count(got, "(") != 2 {
		t.Errorf("the new file has the permissions %s, want the two entries of its directory", got)
	}
	if !HasOwnAccess(filepath.Join(b.dir, own)) {
		t.Errorf("%s has the permissions %s, want its own", own, b.access(own))
	}
}

func TestAgentClosesFileWhenAnotherProgramWritesToIt(t *testing.T) {
	needsRealWindows(t, "has no opportunistic locks")
	b := open(t, t.TempDir())
	b.put("a", "one")
	file, err := b.root.Open("a")
	testkit.OK(t, err)
	defer file.Close()
	defer Yield(file)()
	b.holdOpen("a", windows.GENERIC_WRITE, 0)
	if _, err := file.Read(make([]byte, 1)); !errors.Is(asChanged("a", err), content.ErrChanged) {
		t.Errorf("Read after another program opened the file = %v, want an error that means ErrChanged", err)
	}
}
