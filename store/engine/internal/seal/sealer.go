package seal

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/nokeys"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// sealedMark is the first byte of an encrypted value, and tells it from plain JSON, which never begins with this byte.
// The rest of the value is, in order: the length of the data subject's name, that name (the person whose key was used),
// the first 8 bytes of the key's SHA-256, a nonce, and the AES-GCM ciphertext.
const sealedMark = 1

const (
	keyIDBytes = 8
	nonceBytes = 12
	keyBytes   = schema.SubjectKeyBytes

	keyMemory = time.Minute // how long a process caches a decryption key
	mostKeys  = 10_000      // the maximum number of cached decryption keys
)

// A Sealer encrypts and decrypts personal data with one key per person (data subject). It belongs to one store or one
// transaction.
type Sealer struct {
	*Keyring
	db     driver.Driver // nil in a sealer made by Within, which only decrypts
	reader driver.Reader

	inTx bool
	// port gives access to the savepoints of a user's transaction. The sealer uses them to notice if a rollback to a
	// savepoint has undone its check of the key store. port is nil in the engine's own transactions (see Within), where
	// users can't set savepoints.
	port port.Port
	// boundInTx is set once this transaction has checked that the database belongs to the configured key store. The
	// check reads or writes a row that names the key store. That row may still be rolled back, so the check counts for
	// other transactions only after the commit: see noteBound.
	boundInTx atomic.Pointer[txBinding]
}

// NewSealer returns a [Sealer], which encrypts personal data with keys, for the store or transaction that h stands for.
func NewSealer(h *txn.Handle, keys *Keyring) *Sealer {
	return &Sealer{
		Keyring: keys,
		db:      h.DB,
		reader:  h.DB,
		inTx:    h.Joined,
		port:    h.Port,
	}
}

// A Keyring fetches encryption keys from a [countersign.KeyStore], and caches them. It also remembers whether that key
// store was verified to be the one that the database was set up with.
type Keyring struct {
	store countersign.KeyStore // nil if encryption is off

	mu sync.Mutex
	// keys caches decryption keys by data subject and key id. The id is needed because a data subject whose key was
	// destroyed can have a new one.
	keys    map[string]knownKey
	binding bindingState
}

type knownKey struct {
	key   []byte // nil if the key was destroyed to erase its data
	until time.Time
}

// NewKeyring returns a [Keyring] for the key store keys, with an empty key cache. If keys is nil, nothing is encrypted.
func NewKeyring(keys countersign.KeyStore) *Keyring {
	return &Keyring{store: keys, keys: map[string]knownKey{}}
}

// Within returns a decrypt-only Sealer that shares the keys of s, and reads through tx, a transaction that the engine
// itself has begun.
func (s *Sealer) Within(tx driver.Tx) *Sealer {
	return &Sealer{Keyring: s.Keyring, reader: tx, inTx: true}
}

// ask fetches the current encryption key of a person (data subject) from the key store, bypassing the cache. If the
// person has no key, ask creates one if create is set, and otherwise returns nil.
func (k *Keyring) ask(ctx context.Context, subject string, create bool) ([]byte, error) {
	key, err := k.store.SubjectKey(ctx, subject, create)
	if err == nil && len(key) != keyBytes && (create || key != nil) {
		return nil, &store.UnusableError{Reason: "the key store has returned a key that is not 32 bytes long"}
	}
	if err != nil {
		return nil, &store.UnavailableError{Reason: "the key of a subject can't be read", Err: err}
	}
	return key, nil
}

// askFor fetches the key that c was encrypted with, bypassing the cache. It returns nil if the key store does not have
// that key.
func (k *Keyring) askFor(ctx context.Context, c ciphertext) ([]byte, error) {
	key, err := k.ask(ctx, c.subject, false)
	if err != nil || !bytes.Equal(idOfKey(key), c.keyID) {
		return nil, err
	}
	return key, nil
}

// keyFor returns the key that c was encrypted with, from the cache or else the key store. It returns nil if that key
// was destroyed.
func (s *Sealer) keyFor(ctx context.Context, c ciphertext) ([]byte, error) {
	name := c.keyName()
	s.mu.Lock()
	known, ok := s.keys[name]
	s.mu.Unlock()
	if ok && time.Now().Before(known.until) {
		return known.key, nil
	}
	key, err := s.askFor(ctx, c)
	if err == nil && key == nil {
		err = s.checkErasure(ctx)
	}
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.keys) >= mostKeys {
		clear(s.keys)
	}
	s.keys[name] = knownKey{key, time.Now().Add(keyMemory)}
	return key, nil
}

func idOfKey(key []byte) []byte {
	id := sha256.Sum256(key)
	return id[:keyIDBytes]
}

func newCipher(key []byte) cipher.AEAD {
	block, _ := aes.NewCipher(key) // can't fail, because Keyring.ask has checked the key's length
	aead, _ := cipher.NewGCM(block)
	return aead
}

// Seal encrypts the given values in place, with the key of subject, the person whom the data is about. It does nothing
// for an empty subject. It always fetches the key anew: a cached key may have been destroyed, and data encrypted with
// it could never be read.
func (s *Sealer) Seal(ctx context.Context, subject string, all ...*[]byte) error {
	if subject == "" {
		return nil
	}
	if err := s.checkWrite(ctx); err != nil || s.store == nil {
		return err
	}
	key, err := s.ask(ctx, subject, true)
	if err != nil {
		return err
	}
	for _, data := range all {
		sealed := append(binary.AppendUvarint([]byte{sealedMark}, uint64(len(subject))), subject...)
		sealed = append(sealed, idOfKey(key)...)
		nonce := make([]byte, nonceBytes)
		_, _ = rand.Read(nonce) // never fails
		sealed = append(sealed, nonce...)
		*data = newCipher(key).Seal(sealed, nonce, *data, sealed[:len(sealed)-nonceBytes])
	}
	return nil
}

// IsSealed reports whether stored data is encrypted.
func IsSealed(data []byte) bool { return len(data) > 0 && data[0] == sealedMark }

// open decrypts data that Seal has encrypted, and returns unencrypted data as it is. erased is true if the key was
// destroyed.
func (s *Sealer) open(ctx context.Context, data []byte) (plain []byte, erased bool, err error) {
	if !IsSealed(data) {
		return data, false, nil
	}
	switch s.store.(type) {
	case nil:
		return nil, false, errNoKeyStore
	case nokeys.Store:
		return nil, true, nil
	}
	c, ok := parseCiphertext(data)
	if !ok {
		return nil, false, errDamaged
	}
	key, err := s.keyFor(ctx, c)
	if key == nil {
		return nil, err == nil, err
	}
	plain, err = newCipher(key).Open(nil, c.nonce, c.body, c.header)
	if err != nil {
		return nil, false, errDamaged
	}
	s.noteOpened(ctx)
	return plain, false, nil
}

// A ciphertext is an encrypted value, parsed into its parts. The comment of sealedMark describes the stored format.
type ciphertext struct {
	subject            string
	keyID, nonce, body []byte
	header             []byte // all bytes before the nonce, which AES-GCM authenticates as additional data
}

func (c ciphertext) keyName() string { return c.subject + string(c.keyID) }

// parseCiphertext splits an encrypted value into its parts. It returns false if data is not encrypted, or is damaged.
func parseCiphertext(data []byte) (ciphertext, bool) {
	if !IsSealed(data) {
		return ciphertext{}, false
	}
	length, n := binary.Uvarint(data[1:])
	head := 1 + max(n, 0) + int(min(length, countersign.MaxIdentityBytes)) //nolint:gosec // it is small
	if n <= 0 || len(data) < head+keyIDBytes+nonceBytes {
		return ciphertext{}, false
	}
	header := data[:head+keyIDBytes]
	rest := data[len(header):]
	return ciphertext{subject: string(header[1+n : head]), keyID: header[head:], nonce: rest[:nonceBytes], body: rest[nonceBytes:], header: header}, true
}

var errDamaged = &store.UnusableError{Reason: "encrypted data is damaged"}

// SealEvents encrypts the content of each event in p that is about a person (data subject), with that person's key. It
// returns the resulting append request, and does not modify p. Without a key store, it encrypts nothing.
func (s *Sealer) SealEvents(ctx context.Context, p *eventrules.Prepared) (*eventrules.Prepared, error) {
	if !slices.ContainsFunc(p.Append.Events, func(e eventlog.Event) bool { return e.Subject != "" }) {
		return p, nil
	}
	if s.store == nil {
		return p, s.checkWrite(ctx)
	}
	sealed := *p
	sealed.Append.Events = slices.Clone(p.Append.Events)
	contents := map[string][]*[]byte{} // the events' contents, grouped by the data subject whose key encrypts them
	for i, e := range sealed.Append.Events {
		contents[e.Subject] = append(contents[e.Subject], &sealed.Append.Events[i].Content)
	}
	for subject, all := range contents {
		if err := s.Seal(ctx, subject, all...); err != nil {
			return nil, err
		}
	}
	return &sealed, nil
}

// OpenEvents decrypts the contents of stored events in place. An event whose key was destroyed is marked as Erased, and
// gets the content null.
func (s *Sealer) OpenEvents(ctx context.Context, events []eventlog.Recorded) error {
	for i := range events {
		e := &events[i]
		if !IsSealed(e.Content) {
			continue
		}
		content, erased, err := s.open(ctx, e.Content)
		if err != nil {
			return err
		}
		if e.Content, e.Erased = content, erased; erased {
			e.Content = []byte("null")
		}
	}
	return nil
}

// OpenReceipts decrypts, in place, the responses stored in receipts, the records of actions that jobs have performed. A
// receipt whose key was destroyed is marked as Erased.
func (s *Sealer) OpenReceipts(ctx context.Context, all []receipt.Receipt) error {
	for i := range all {
		r := &all[i]
		if !IsSealed(r.Response) {
			continue
		}
		var err error
		if r.Response, r.Erased, err = s.open(ctx, r.Response); err != nil {
			return err
		}
	}
	return nil
}
