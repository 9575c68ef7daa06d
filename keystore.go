package countersign

import "context"

// A KeyStore keeps an encryption key for each person whose data is in events and receipts. Set it in the options of a backend: the store
// then encrypts the content of events that have a Subject, and the responses of receipts that have a ResponseSubject. When you destroy the
// key, nobody can read them any more, not even in a backup. The events keep their numbers, and receipts their outcome.
//
// Every backend is a KeyStore. Use one in another database than the events, so that a backup of the events has no keys. Keep backups of
// the keys only for as long as the law allows, because they bring destroyed keys back.
//
// A database is bound to the first key store that encrypts or decrypts its data, by the key of the reserved subject
// "countersign-key-store". Never destroy that key. With another key store, or with none, requests that write personal data or lack a key
// get a [*github.com/countersign/countersign/store.UnusableError]. Only in the bound key store does a missing key mean "erased".
type KeyStore interface {
	// SubjectKey returns the key of a subject, which has 32 random bytes. If there is none, it creates one if create is true, and
	// otherwise returns nil. The store asks for each append with personal data, so that it never encrypts with a destroyed key.
	SubjectKey(ctx context.Context, subject string, create bool) ([]byte, error)

	// DestroySubjectKey destroys the key of a subject. It does nothing if there is none. Processes that have used the key forget it
	// within a minute. Data that is stored for the subject later gets a new key. A key must not change otherwise.
	//
	// Call it on the store in Options.Keys. A backend that is bound to a key store, and is none itself, refuses an
	// unknown subject with a [*MalformedError].
	DestroySubjectKey(ctx context.Context, subject string) error
}

// ConfirmKeyStore is the request of every backend's method ConfirmKeyStore. An operator needs it if a database has encrypted data and
// can't recognise its key store: it is not bound yet and its persons were all erased, or the bound key store is lost.
//
// The method takes a context and this request, and returns an error. It binds the database to Keys, and records that as an act. From then
// on, data whose key is not there counts as erased. If the database is bound to another key store and Replace is false, the error is a
// [*MalformedError]. You can repeat the call after any error.
type ConfirmKeyStore struct {
	Keys     KeyStore
	Replace  bool   // also if the database is bound to another key store; processes that use that one notice within a minute
	Operator string // who decides; the caller must have authenticated them
	Reason   string
}
