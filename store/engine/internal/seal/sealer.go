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

// sealedMark is the first byte of encrypted data. JSON never begins with it. After it come the length of the subject, the subject, the
// first 8 bytes of the key's SHA-256, a nonce, and the data in AES-GCM.
const sealedMark = 1

const (
	keyIDBytes = 8
	nonceBytes = 12
	keyBytes   = schema.SubjectKeyBytes

	keyMemory = time.Minute // how long a process remembers a key
	mostKeys  = 10_000      // that a process remembers
)

// A Sealer encrypts and decrypts personal data for a handle, or for one of its transactions.
type Sealer struct {
	*Keyring
	db     driver.Driver // nil in a transaction of the engine, which only decrypts
	reader driver.Reader

	inTx      bool
	port      port.Port                 // of the handle; nil in a transaction of the engine, which has no once.In
	boundInTx atomic.Pointer[txBinding] // see noteBound
}

// NewSealer returns the sealer of a handle.
func NewSealer(h *txn.Handle, keys *Keyring) *Sealer {
	return &Sealer{
		Keyring: keys,
		db:      h.DB,
		reader:  h.DB,
		inTx:    h.Joined,
		port:    h.Port,
	}
}

// A Keyring is the [countersign.KeyStore] of a handle, and what the handle remembers of it.
type Keyring struct {
	store countersign.KeyStore // nil encrypts nothing

	mu      sync.Mutex
	keys    map[string]knownKey // to decrypt, by subject and id: a subject whose key was destroyed can have a new one
	binding bindingState
}

type knownKey struct {
	key   []byte // nil if it was destroyed
	until time.Time
}

// NewKeyring returns an empty keyring. keys can be nil.
func NewKeyring(keys countersign.KeyStore) *Keyring {
	return &Keyring{store: keys, keys: map[string]knownKey{}}
}

// Within returns the sealer that decrypts in a transaction of the engine.
func (s *Sealer) Within(tx driver.Tx) *Sealer {
	return &Sealer{Keyring: s.Keyring, reader: tx, inTx: true}
}

// ask returns the key that a subject has now.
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

// askFor returns the key of a ciphertext, or nil if the key store does not have it.
func (k *Keyring) askFor(ctx context.Context, c ciphertext) ([]byte, error) {
	key, err := k.ask(ctx, c.subject, false)
	if err != nil || !bytes.Equal(idOfKey(key), c.keyID) {
		return nil, err
	}
	return key, nil
}

// keyFor returns the key of a ciphertext, or nil if it was destroyed.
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
	block, _ := aes.NewCipher(key) // it has the right length
	aead, _ := cipher.NewGCM(block)
	return aead
}

// Seal encrypts data of a subject. It always asks for the key: what is encrypted with a destroyed one is lost.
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

// open returns the data that seal was given. If its key was destroyed, erased is true.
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

// A ciphertext is the parts of encrypted data: see sealedMark.
type ciphertext struct {
	subject            string
	keyID, nonce, body []byte
	header             []byte // all that comes before the nonce
}

func (c ciphertext) keyName() string { return c.subject + string(c.keyID) }

// parseCiphertext returns false if the data is not encrypted, or is damaged.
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

// SealEvents returns the append with the contents that are stored.
func (s *Sealer) SealEvents(ctx context.Context, p *eventrules.Prepared) (*eventrules.Prepared, error) {
	if !slices.ContainsFunc(p.Append.Events, func(e eventlog.Event) bool { return e.Subject != "" }) {
		return p, nil
	}
	if s.store == nil {
		return p, s.checkWrite(ctx)
	}
	sealed := *p
	sealed.Append.Events = slices.Clone(p.Append.Events)
	contents := map[string][]*[]byte{} // by subject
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

// OpenEvents decrypts the contents of events that were read.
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

// OpenReceipts decrypts the responses of receipts that were read.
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
