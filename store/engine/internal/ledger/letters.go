package ledger

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Brokers take larger messages than MongoDB takes documents, or than an import takes lines.
const (
	partBytes   = 512 << 10
	partsAtOnce = 8 // in one transaction or read
)

var (
	lockLetter       = schema.LetterByID.Locked()
	lettersAfter     = schema.LetterTable.Query("", "message_key letter_id")
	lettersOfKey     = schema.LetterTable.Query("message_key", "letter_id")
	lettersOfMessage = schema.LetterTable.Query("message_id", "")
	lettersFrom      = schema.LetterTable.Query("", "message_id")
	lettersByExpiry  = schema.LetterTable.Query("", "expires_at message_key letter_id")
	partsAfter       = schema.LetterPartTable.Query("message_key letter_id", "start")
)

// letters implements [deadletter.Store]. It is a type of its own, because a method of [Ledger] would be one of every backend.
type letters struct{ *Ledger }

// KeepLetter implements [deadletter.Store]. Each transaction goes on from where the letter's row says that the content ends. So
// repetitions and other processes continue the same letter, and an erasure in between makes it begin again.
func (l letters) KeepLetter(ctx context.Context, letter deadletter.Letter) (string, error) {
	if err := checkOrigin(letter.Origin); err != nil {
		return "", err
	}
	content := encodeContent(letter.Content)
	head := deadletter.Head{Origin: letter.Origin, ID: letterID(content), Size: len(content)}
	for head.IsPartial() {
		err := l.change(ctx, head.Key, func(ctx context.Context, tx driver.Tx) (err error) {
			head, err = storeNextParts(ctx, tx, head, content, letter.KeepFor)
			return err
		})
		if err != nil {
			return "", err
		}
	}
	return head.ID, nil
}

func checkOrigin(o deadletter.Origin) error {
	return cmp.Or(
		countersign.CheckIdentity("key", o.Key),
		countersign.CheckIdentity("message's id", o.MessageID),
		countersign.CheckIdentity("delivery", o.Delivery),
		countersign.CheckText("reason", o.Reason, ack.MaxReasonBytes),
	)
}

// change runs body in a transaction about a key.
func (l letters) change(ctx context.Context, key string, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.Run(ctx, l.db, body, func(err error) error { return &ack.UnknownOutcomeError{Key: key, Err: err} })
}

// storeNextParts writes the row of a letter and some of the parts that it lacks, and returns the row.
func storeNextParts(ctx context.Context, tx driver.Tx, head deadletter.Head, content []byte, keepFor time.Duration) (deadletter.Head, error) {
	known := lockLetter.Find(head)
	if err := tx.Read(ctx, &known.Read); err != nil {
		return head, err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return head, err
	}
	head.KeptAt = eventrules.Microseconds(now)
	if keepFor > 0 {
		head.ExpiresAt = head.KeptAt.Add(keepFor)
	}
	row := schema.LetterTable.Insert() // if another process creates it meanwhile, the transaction is repeated
	head.Stored = 0
	for before := range known.Each {
		row = schema.LetterTable.Put()
		head.Stored = before.Stored
	}
	parts := schema.LetterPartTable.Put()
	for head.IsPartial() && parts.Len() < partsAtOnce {
		end := min(head.Stored+partBytes, head.Size)
		parts.Add(schema.LetterPartRow{Key: head.Key, Letter: head.ID, Start: head.Stored, Bytes: content[head.Stored:end]})
		head.Stored = end
	}
	row.Add(head)
	return head, tx.Write(ctx, row.Write, parts.Write)
}

// ListLetters implements [deadletter.Store].
func (l letters) ListLetters(ctx context.Context, p deadletter.Page) ([]deadletter.Head, string, error) {
	key, id, err := splitCursor(p.After)
	if err := cmp.Or(err, countersign.CheckText("key", p.Name, countersign.MaxIdentityBytes)); err != nil {
		return nil, "", err
	}
	after := deadletter.Head{Origin: deadletter.Origin{Key: key}, ID: id}
	query := lettersAfter
	if p.Name != "" {
		after.Key = p.Name
		query = lettersOfKey
	}
	found := query.Find(after)
	found.Limit = p.Limit
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return nil, "", err
	}
	heads := found.Rows()
	if len(heads) < p.Limit {
		return heads, "", nil
	}
	last := heads[len(heads)-1]
	return heads, joinCursor(last.Key, last.ID), nil
}

// joinCursor returns the cursor of a row whose key has two ids. They can have any characters.
func joinCursor(first, second string) string {
	return url.QueryEscape(first) + "/" + url.QueryEscape(second)
}

// splitCursor returns two empty ids for the empty cursor.
func splitCursor(cursor string) (first, second string, err error) {
	first, second, _ = strings.Cut(cursor, "/")
	first, firstErr := url.QueryUnescape(first)
	second, secondErr := url.QueryUnescape(second)
	if firstErr != nil || secondErr != nil || countersign.CheckText("after", first+second, 2*countersign.MaxIdentityBytes) != nil {
		return "", "", &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
	}
	return first, second, nil
}

// FindLetters implements [deadletter.Store].
func (l letters) FindLetters(ctx context.Context, m deadletter.Match) ([]deadletter.Head, error) {
	query := lettersOfMessage
	if m.IsPrefix {
		query = lettersFrom
	}
	found := query.Find(deadletter.Head{Origin: deadletter.Origin{MessageID: m.ID}})
	found.Limit = m.Limit
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(found.Rows(), func(h deadletter.Head) bool { return !strings.HasPrefix(h.MessageID, m.ID) }), nil
}

// ReadLetter implements [deadletter.Store].
func (l letters) ReadLetter(ctx context.Context, h deadletter.Head) (deadletter.Content, bool, error) {
	if h.IsPartial() {
		return deadletter.Content{}, false, nil
	}
	content, isIntact, err := ReadContent(ctx, l.db, h)
	if err != nil || isIntact {
		return content, isIntact, err
	}
	again := schema.LetterByID.Find(h)
	if err := l.db.Read(ctx, &again.Read); err != nil {
		return content, false, err
	}
	for now := range again.Each {
		if now.KeptAt.Equal(h.KeptAt) && !now.IsPartial() { // so nobody has deleted it meanwhile
			return content, false, &store.UnusableError{Reason: fmt.Sprintf("the dead letter %s of message %.80q is damaged", h.ID, h.Key)}
		}
	}
	return content, false, nil
}

// ReadContent reads the parts of a letter, and reports whether they are all of its content.
func ReadContent(ctx context.Context, db driver.Reader, h deadletter.Head) (c deadletter.Content, isIntact bool, err error) {
	var encoded []byte
	for after := -1; ; {
		parts := partsAfter.Find(schema.LetterPartRow{Key: h.Key, Letter: h.ID, Start: after})
		parts.Limit = partsAtOnce
		if err := db.Read(ctx, &parts.Read); err != nil {
			return c, false, err
		}
		for part := range parts.Each {
			encoded = append(encoded, part.Bytes...)
			after = part.Start
		}
		if parts.Found.Len() < partsAtOnce {
			break
		}
	}
	if len(encoded) != h.Size || letterID(encoded) != h.ID {
		return c, false, nil
	}
	c, err = decodeContent(encoded)
	return c, err == nil, nil
}

// deleteLetters deletes letters that the transaction has locked.
func deleteLetters(ctx context.Context, tx driver.Tx, heads []deadletter.Head) error {
	for _, h := range heads {
		if _, err := tx.DeleteAll(ctx, &schema.LetterPartTable.Table, h.Key, h.ID); err != nil {
			return err
		}
	}
	return tx.Write(ctx, schema.LetterTable.Delete(heads...).Write)
}

// pruneLetters deletes at most limit letters that have expired, and returns how many. Each has a transaction, because it can be large.
func (l *Ledger) pruneLetters(ctx context.Context, limit int, now time.Time) (pruned int, err error) {
	if limit == 0 {
		return 0, nil
	}
	isKept := func(h deadletter.Head) bool { return h.ExpiresAt.IsZero() || h.ExpiresAt.After(now) }
	oldest := lettersByExpiry.Find(deadletter.Head{ExpiresAt: time.UnixMicro(-1)})
	oldest.Limit = limit
	if err := l.db.Read(ctx, &oldest.Read); err != nil {
		return 0, err
	}
	for _, h := range slices.DeleteFunc(oldest.Rows(), isKept) {
		err := letters{l}.change(ctx, "pruning", func(ctx context.Context, tx driver.Tx) error {
			held := lockLetter.Find(h)
			if err := tx.Read(ctx, &held.Read); err != nil {
				return err
			}
			return deleteLetters(ctx, tx, slices.DeleteFunc(held.Rows(), isKept)) // it can have come again since
		})
		if err != nil {
			return pruned, err
		}
		pruned++
	}
	return pruned, nil
}
