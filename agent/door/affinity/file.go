package affinity

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"sync"
	"time"
	"unique"

	"github.com/ushercluster/usher/agent/base/durable"
)

// File says where a Store keeps its traces. The file begins with fileHeader, and each record replaces earlier ones of its name:
//
//	length of the engine's name (1) | name (16) | session (16) | opened (8) | used (8) | open (1) | worth (1) | engine | CRC-32 (4)
//
// A record without an engine deletes its name. Times are Unix nanoseconds of the wall clock. The file is never synced, because a
// machine that loses power also loses what its engines had in memory.
type File struct {
	Path string // "" keeps the traces only in memory
	// Key encrypts names and sessions, because they are fast hashes of client keys, which may be passwords.
	Key [32]byte
	// Notice, if set, receives the text of a warning while the file cannot be written, and "" when it can.
	Notice func(text string)
}

const (
	fileHeader   = "usher affinity 1\n"
	fixedLen     = 1 + 16 + 16 + 8 + 8 + 1 + 1
	maxFileBytes = 128 << 20
	// spareRecords is how many records the file may have beyond two for each entry, before it is rewritten.
	spareRecords = 4096
	retryAfter   = 10 * time.Second
)

// journal holds the changes that the file lacks. Store.mu guards all fields but writing.
type journal struct {
	writing sync.Mutex
	block   cipher.Block
	pending []byte
	records int       // in the file and in pending
	rewrite bool      // the file must be replaced, so pending is not kept
	dirty   bool      // there are changes that no call of Save has taken
	next    time.Time // no call of Save is due before this time
}

func (s *Store) record(name Name, e entry) {
	j := &s.journal
	j.dirty = s.cfg.Path != ""
	// This also bounds pending while the disk hangs.
	if j.records++; j.rewrite || j.records > 2*len(s.entries)+spareRecords {
		j.rewrite, j.pending = true, nil
		return
	}
	j.pending = appendRecord(j.pending, j.block, name, e, s.clockOffset())
}

// clockOffset returns what converts a time of Config.Now to the wall clock.
func (s *Store) clockOffset() int64 { return s.cfg.Wall().UnixNano() - s.cfg.Now().UnixNano() }

func appendRecord(b []byte, block cipher.Block, name Name, e entry, offset int64) []byte {
	engine, open, start := "", byte(0), len(b)
	if e != (entry{}) {
		engine = e.engine.Value()
	}
	if e.open {
		open = 1
	}
	b = append(append(append(b, byte(len(engine))), name[:]...), e.session[:]...) //nolint:gosec // a name has at most 63 bytes
	block.Encrypt(b[start+1:], b[start+1:])
	block.Encrypt(b[start+17:], b[start+17:])
	b = binary.BigEndian.AppendUint64(b, uint64(e.opened))      //nolint:gosec // the conversion round-trips
	b = binary.BigEndian.AppendUint64(b, uint64(e.used+offset)) //nolint:gosec // likewise
	b = append(append(b, open, byte(e.worth)), engine...)
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b[start:]))
}

// readRecord decodes the first record in b, and returns its length, or 0 if it is incomplete or damaged.
func readRecord(b []byte, block cipher.Block, offset int64) (name Name, e entry, n int) {
	end := fixedLen + int(b[0])
	if len(b) < end+4 || binary.BigEndian.Uint32(b[end:]) != crc32.ChecksumIEEE(b[:end]) {
		return name, e, 0
	}
	block.Decrypt(name[:], b[1:])
	if end > fixedLen {
		block.Decrypt(e.session[:], b[17:])
		//nolint:gosec // the conversions round-trip
		e.opened, e.used = int64(binary.BigEndian.Uint64(b[33:])), int64(binary.BigEndian.Uint64(b[41:]))-offset
		e.open, e.worth, e.engine = b[49] == 1, Worth(b[50]), unique.Make(string(b[fixedLen:end]))
	}
	return name, e, end + 4
}

func (s *Store) load() {
	j := &s.journal
	j.block, _ = aes.NewCipher(s.cfg.Key[:]) // the key has a valid length
	j.rewrite = true                         // records must not follow a damaged one
	if s.cfg.Path == "" {
		return
	}
	b, err := durable.ReadStart(s.cfg.Path, maxFileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	b, known := bytes.CutPrefix(b, []byte(fileHeader))
	for now, offset := s.cfg.Now().UnixNano(), s.clockOffset(); known && len(b) > 0; {
		name, e, n := readRecord(b, j.block, offset)
		if n == 0 {
			break
		}
		if b = b[n:]; e == (entry{}) {
			delete(s.entries, name)
			continue
		}
		e.used = min(e.used, now) // the clock may have been set back
		s.entries[name] = e
	}
	if err != nil || len(b) > 0 {
		s.cfg.Log.Warn().Err(err).Str("file", s.cfg.Path).Int("traces", len(s.entries)).Int("unread_bytes", len(b)).
			Msg("cannot read all of the affinity file: some returning users may reach another engine")
	}
}

// Due reports whether the caller should call Save. It returns true only once until Save has returned.
func (s *Store) Due() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, j := s.cfg.Now(), &s.journal
	due := j.dirty && !now.Before(j.next)
	if due {
		j.next = now.AddDate(100, 0, 0)
	}
	return due
}

// Save writes the changes to the file. After a failure, the traces still apply, and a later call writes all of them.
func (s *Store) Save() {
	j := &s.journal
	j.writing.Lock()
	defer j.writing.Unlock()
	data, whole, dirty := s.takeChanges()
	var err error
	switch {
	case !dirty:
	case whole:
		err = durable.WriteFile(s.cfg.Path, data)
	default:
		err = appendFile(s.cfg.Path, data)
	}
	s.mu.Lock()
	if j.next = s.cfg.Now(); err != nil {
		j.rewrite, j.dirty, j.pending, j.next = true, true, nil, j.next.Add(retryAfter)
	}
	s.mu.Unlock()
	switch {
	case s.cfg.Notice == nil || !dirty:
	case err == nil:
		s.cfg.Notice("")
	case whole: // a failed append may only mean that the file was deleted
		s.cfg.Notice("cannot save which engine has each user's work, so a restart of the agent would send some users elsewhere: " +
			err.Error() + "; free disk space or correct the permissions")
	}
}

// takeChanges returns the records that the file lacks or, if whole is true, its new content.
func (s *Store) takeChanges() (data []byte, whole, dirty bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	j := &s.journal
	if !j.dirty {
		return nil, false, false
	}
	data, whole = j.pending, j.rewrite
	if j.pending, j.rewrite, j.dirty = nil, false, false; whole {
		data, j.records = []byte(fileHeader), len(s.entries)
		offset := s.clockOffset()
		for name, e := range s.entries {
			data = appendRecord(data, j.block, name, e, offset)
		}
	}
	return data, whole, true
}

func appendFile(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}
