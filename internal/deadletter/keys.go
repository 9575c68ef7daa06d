package deadletter

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// The results of this file's functions are stored format.

// NewJobs stands in the place of a handler's name in the letter of a row of the table new_jobs.
const NewJobs = "countersign.new_jobs"

// NewJobsPrefix begins the keys of those rows.
const NewJobsPrefix = NewJobs + ":"

// IsOfNewJob reports whether a key is that of a row of new_jobs.
func IsOfNewJob(key string) bool { return strings.HasPrefix(key, NewJobsPrefix) }

// ShortID returns an id of a broker or a sender as a key of the ledger has it.
func ShortID(id string) string {
	if valid.IdentityWithin("", id, countersign.MaxIdentityBytes/2) == nil {
		return id
	}
	sum := sha256.Sum256([]byte(id))
	return hex.EncodeToString(sum[:])
}

// Key returns the key of the ledger under which the refusals and the letters of a message are stored.
func (m Message) Key() string {
	key := m.Handler + ":" + ShortID(m.ID)
	if len(key) > countersign.MaxIdentityBytes { // the name of a handler can take all the room
		return ShortID(key)
	}
	return key
}

// KeyOfKeyless is like [Message.Key] for a message without a key. id is the broker's.
func KeyOfKeyless(consumer, id string) string {
	key := consumer + ":?" + ShortID(id)
	if len(key) > countersign.MaxIdentityBytes {
		return ShortID(key)
	}
	return key
}

// IsKeyless reports whether the message of a letter had no key when it was delivered. Its MessageID is then the
// broker's id, until a replay has handled it.
func (o Origin) IsKeyless() bool {
	if o.Handler != "" {
		return o.Key == KeyOfKeyless(o.Handler, o.Delivery)
	}
	return strings.HasSuffix(o.Key, ":?"+o.Delivery)
}

// Consumer returns the name of the handler or the gate that has stored a letter, or "" if that is not known. Gates don't store it,
// and 1d212f7b does so only for provisional letters. Their key has it, unless that is a hash.
func (o Origin) Consumer() string {
	if o.Handler != "" {
		return o.Handler
	}
	name, hasID := strings.CutSuffix(o.Key, ":"+ShortID(o.MessageID))
	if !hasID {
		name, hasID = strings.CutSuffix(o.Key, ":?"+o.Delivery)
	}
	if !hasID {
		return ""
	}
	return name
}
