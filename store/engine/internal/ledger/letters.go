package ledger

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	lockLetter       = table.With(schema.LetterByID, table.Locked)
	lettersAfter     = table.NewQuery(schema.LetterTable, "", "message_key letter_id")
	lettersOfKey     = table.NewQuery(schema.LetterTable, "message_key", "letter_id")
	lettersOfMessage = table.NewQuery(schema.LetterTable, "message_id", "")
	lettersOfOrder   = table.NewQuery(schema.LetterTable, "order_key", "message_key letter_id")
	lettersFrom      = table.NewQuery(schema.LetterTable, "", "message_id")
)

// letters implements [deadletter.Store]. It is a type of its own, because a method of [Ledger] would be one of every backend.
type letters struct{ *Ledger }

// Letters returns the dead letters and the failed attempts of a ledger.
func Letters(l *Ledger) deadletter.Store { return letters{l} }

// KeepLetter implements [deadletter.Store]. Each transaction goes on from where the letter's row says that the content ends. So
// repetitions and other processes continue the same letter, and an erasure in between makes it begin again.
func (l letters) KeepLetter(ctx context.Context, letter deadletter.Letter) (string, error) {
	if err := checkOrigin(letter.Origin); err != nil {
		return "", err
	}
	letter.Label = datasubject.Of(ctx)
	w := newLetterWrite(letter)
	for isWhole := false; !isWhole; {
		err := l.change(ctx, letter.Key, func(ctx context.Context, tx driver.Tx) (err error) {
			isWhole, err = w.next(ctx, tx)
			return err
		})
		if err != nil {
			return "", err
		}
	}
	return w.id, nil
}

// KeepIn stores a whole letter in the transaction of another request.
func KeepIn(ctx context.Context, tx driver.Tx, letter deadletter.Letter) (err error) {
	w := newLetterWrite(letter)
	for isWhole := false; !isWhole && err == nil; {
		isWhole, err = w.next(ctx, tx)
	}
	return err
}

func checkOrigin(o deadletter.Origin) error {
	return cmp.Or(
		countersign.CheckIdentity("key", o.Key),
		countersign.CheckIdentity("message's id", o.MessageID),
		countersign.CheckIdentity("delivery", o.Delivery),
		valid.Text("handler's name", o.Handler, countersign.MaxIdentityBytes),
		valid.Text("order key", o.OrderKey, countersign.MaxIdentityBytes),
		valid.Text("reason", o.Reason, ack.MaxReasonBytes),
	)
}

// change runs body in a transaction about a key.
func (l letters) change(ctx context.Context, key string, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.Run(ctx, l.db, body, func(err error) error { return &ack.UnknownOutcomeError{Key: key, Err: err} })
}

// A letterWrite is a letter on its way into the store.
type letterWrite struct {
	deadletter.Letter
	id       string
	envelope []byte
}

func newLetterWrite(l deadletter.Letter) letterWrite {
	return letterWrite{Letter: l, id: letterID(l.Content, l.KindSum), envelope: encodeEnvelope(l.Content)}
}

// next writes the row of the letter and some of the parts that it lacks. The envelope goes with the end of the body, because
// another delivery of the message can have another one.
func (w letterWrite) next(ctx context.Context, tx driver.Tx) (isWhole bool, err error) {
	body := w.Content.Body
	head := deadletter.Head{Origin: w.Origin, ID: w.id, BodySize: len(body)}
	known := table.Find(lockLetter, head)
	answers := lookUpAnswerOf(head)
	if err := tx.Read(ctx, &known.Read, &answers.Answers.Read, &answers.IDs.Read); err != nil {
		return false, err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return false, err
	}
	head.KeptAt = eventrules.Microseconds(now)
	if w.KeepFor > 0 {
		head.ExpiresAt = head.KeptAt.Add(w.KeepFor)
	}
	row := table.Insert(schema.LetterTable) // if another process creates it meanwhile, the transaction is repeated
	for before := range known.Each {
		row = table.Put(schema.LetterTable)
		head.Stored = before.Stored
		head.Pruning = before.Pruning
		head.Provisional = head.Provisional && before.Provisional
		if before.ExpiresAt.IsZero() && w.KeepFor > 0 {
			marks, err := readMarks(ctx, tx, schema.PropertyByName, []deadletter.Head{before})
			if err != nil {
				return false, err
			}
			if len(marks) > 0 { // a marked letter has no expiry
				head.ExpiresAt = time.Time{}
			}
		}
	}
	head.Pruning = pruningOf(head, answers.Rows())
	if !head.IsPartial() {
		if err := replaceErrorText(ctx, tx, &head, w.Content.ErrorText); err != nil {
			return false, err
		}
	}
	parts := table.Put(schema.LetterPartTable)
	if head.Stored < len(body) {
		addParts(parts, &head, body[head.Stored:min(head.Stored+partsAtOnce*schema.LetterPartBytes, len(body))])
	}
	if head.Stored == len(body) {
		addParts(parts, &head, w.envelope)
	}
	row.Add(head)
	var labels schema.LabelRows
	labels.Add(schema.LetterLabelKey(head), w.Label)
	return !head.IsPartial(), tx.Write(ctx, row.Write, parts.Write, labels.Put())
}

// ListLetters implements [deadletter.Store].
func (l letters) ListLetters(ctx context.Context, p deadletter.Page) ([]deadletter.Head, string, error) {
	query := lettersAfter
	if p.Name != "" {
		query = lettersOfKey
	}
	heads, next, err := readLetters(ctx, l, query, p)
	if err != nil {
		return nil, "", err
	}
	kept, _, err := splitLetters(ctx, l.db, heads)
	return kept, next, err
}

// readLetters reads letters in the order of their keys.
func readLetters(ctx context.Context, l letters, query *table.Query[deadletter.Head], p deadletter.Page) (heads []deadletter.Head, next string, err error) {
	key, id, err := splitCursor(p.After)
	if err := cmp.Or(err, valid.Text("key", p.Name, countersign.MaxIdentityBytes)); err != nil {
		return nil, "", err
	}
	found := table.Find(query, deadletter.Head{Origin: deadletter.Origin{Key: cmp.Or(p.Name, key), Provisional: true}, ID: id})
	found.Limit = p.Limit
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return nil, "", err
	}
	heads = found.Rows()
	if len(heads) == p.Limit {
		last := heads[len(heads)-1]
		next = joinCursor(last.Key, last.ID)
	}
	return heads, next, nil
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
	if firstErr != nil || secondErr != nil || valid.Text("after", first+second, 2*countersign.MaxIdentityBytes) != nil {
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
	found := table.Find(query, deadletter.Head{Origin: deadletter.Origin{MessageID: m.ID}})
	found.Limit = m.Limit
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	heads := slices.DeleteFunc(found.Rows(), func(h deadletter.Head) bool { return !strings.HasPrefix(h.MessageID, m.ID) })
	if !m.IsPrefix && m.ID != "" && len(heads) < m.Limit {
		ordered := table.Find(lettersOfOrder, deadletter.Head{Origin: deadletter.Origin{OrderKey: m.ID}})
		ordered.Limit = m.Limit - len(heads)
		if err := l.db.Read(ctx, &ordered.Read); err != nil {
			return nil, err
		}
		heads = append(heads, slices.DeleteFunc(ordered.Rows(), func(h deadletter.Head) bool { return h.MessageID == m.ID })...)
	}
	kept, _, err := splitLetters(ctx, l.db, heads)
	return kept, err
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
	again := table.Find(schema.LetterByID, h)
	if err := l.db.Read(ctx, &again.Read); err != nil {
		return content, false, err
	}
	for now := range again.Each {
		if now.KeptAt.Equal(h.KeptAt) && now.Stored == h.Stored { // so nobody has deleted it or changed its error meanwhile
			return content, false, &store.UnusableError{Reason: fmt.Sprintf("the dead letter %s of message %.80q is damaged", h.ID, h.Key), Err: deadletter.ErrDamaged}
		}
	}
	return content, false, nil
}

// deleteLetters deletes letters that the transaction has locked, and their marks.
func deleteLetters(ctx context.Context, tx driver.Tx, heads []deadletter.Head) error {
	if err := deleteMarks(ctx, tx, heads); err != nil {
		return err
	}
	for _, h := range heads {
		if _, err := tx.DeleteAll(ctx, &schema.LetterPartTable.Table, h.Key, h.ID); err != nil {
			return err
		}
	}
	return tx.Write(ctx, table.Delete(schema.LetterTable, heads...).Write)
}

// The content of a letter is stored as its body, and then its envelope in JSON. This and [letterID] are stored format.

const partsAtOnce = 8 // of a body, in one transaction or read

var partsAfter = table.NewQuery(schema.LetterPartTable, "message_key letter_id", "start")

// An envelope has bytes instead of texts, because JSON would change what is not UTF-8.
type envelope struct {
	Subject  []byte      `json:"subject,omitempty"`
	Key      []byte      `json:"key,omitempty"`
	OrderKey []byte      `json:"order_key,omitempty"`
	Headers  [][2][]byte `json:"headers,omitempty"` // names and values

	Received *deadletter.Received `json:"received,omitempty"`

	ErrorText []byte `json:"error,omitempty"`
}

func encodeEnvelope(c deadletter.Content) []byte {
	e := envelope{Subject: []byte(c.Subject), Key: []byte(c.Key), OrderKey: c.OrderKey, Received: c.Received, ErrorText: []byte(c.ErrorText)}
	for _, h := range c.Headers {
		e.Headers = append(e.Headers, [2][]byte{[]byte(h.Name), h.Value})
	}
	encoded, _ := json.Marshal(e) // bytes can always be encoded
	return encoded
}

func decodeContent(body, encodedEnvelope []byte) (deadletter.Content, error) {
	var e envelope
	if err := json.Unmarshal(encodedEnvelope, &e); err != nil {
		return deadletter.Content{}, err
	}
	c := deadletter.Content{Subject: string(e.Subject), Key: string(e.Key), OrderKey: e.OrderKey, Body: body, Received: e.Received, ErrorText: string(e.ErrorText)}
	for _, h := range e.Headers {
		c.Headers = append(c.Headers, deadletter.Header{Name: string(h[0]), Value: h[1]})
	}
	return c, nil
}

// letterID leaves out the headers, because brokers change some with each delivery. It has the kind only if that is
// not the subject, so that two kinds with one key and one body get two letters.
func letterID(c deadletter.Content, kindSum int64) string {
	body := sha256.Sum256(c.Body)
	texts := []string{"countersign/letter/v1", c.Subject, c.Key, string(c.OrderKey), hex.EncodeToString(body[:])}
	if kindSum != 0 && kindSum != deadletter.SumOfKind(c.Subject) {
		texts = append(texts, strconv.FormatInt(kindSum, 10))
	}
	return digest.Of(texts...)[:schema.LetterIDBytes]
}

// ReadContent reads the parts of a letter, and reports whether they are all of its content.
func ReadContent(ctx context.Context, db driver.Reader, h deadletter.Head) (c deadletter.Content, isIntact bool, err error) {
	all, err := readParts(ctx, db, h, 0)
	if err != nil || len(all) != h.Stored || h.BodySize < 0 || h.BodySize > len(all) {
		return c, false, err
	}
	c, damage := decodeContent(all[:h.BodySize:h.BodySize], all[h.BodySize:])
	return c, damage == nil && letterID(c, h.KindSum) == h.ID, nil
}

// ReadErrorTexts implements [deadletter.Store]. An envelope begins a new part, so no part of a body is read.
func (l letters) ReadErrorTexts(ctx context.Context, heads []deadletter.Head) ([]string, error) {
	type partID struct {
		key, letter string
		start       int
	}
	parts := newLookUps(partAt, func(id partID) schema.LetterPartRow {
		return schema.LetterPartRow{Key: id.key, Letter: id.letter, Start: id.start}
	})
	partsOfEnvelope := make([][]partID, len(heads))
	for n, h := range heads {
		for start := h.BodySize; start < h.Stored; start += schema.LetterPartBytes {
			id := partID{h.Key, h.ID, start}
			parts.add(id)
			partsOfEnvelope[n] = append(partsOfEnvelope[n], id)
		}
	}
	texts := make([]string, len(heads))
	if len(parts.isAsked) == 0 {
		return texts, nil
	}
	if err := l.db.Read(ctx, &parts.found.Read); err != nil {
		return nil, err
	}
	bytesOf := map[partID][]byte{}
	for part := range parts.found.Each {
		bytesOf[partID{part.Key, part.Letter, part.Start}] = part.Bytes
	}
	for n, ids := range partsOfEnvelope {
		var encoded []byte
		for _, id := range ids {
			encoded = append(encoded, bytesOf[id]...)
		}
		content, _ := decodeContent(nil, encoded) // Verify reports a damaged envelope
		texts[n] = content.ErrorText
	}
	return texts, nil
}

// readParts returns the stored bytes of a letter, from the part that begins at start.
func readParts(ctx context.Context, db driver.Reader, h deadletter.Head, start int) (all []byte, err error) {
	for after := start - 1; ; {
		parts := table.Find(partsAfter, schema.LetterPartRow{Key: h.Key, Letter: h.ID, Start: after})
		parts.Limit = partsAtOnce
		if err := db.Read(ctx, &parts.Read); err != nil {
			return nil, err
		}
		for part := range parts.Each {
			all = append(all, part.Bytes...)
			after = part.Start
		}
		if parts.Found.Len() < partsAtOnce {
			return all, nil
		}
	}
}

// addParts adds the parts for the next bytes of a letter to a write, and counts them in its head.
func addParts(parts *table.Write[schema.LetterPartRow], h *deadletter.Head, bytes []byte) {
	for part := range slices.Chunk(bytes, schema.LetterPartBytes) {
		parts.Add(schema.LetterPartRow{Key: h.Key, Letter: h.ID, Start: h.Stored, Bytes: slices.Clone(part)})
		h.Stored += len(part)
	}
}

// replaceErrorText gives the envelope of a whole, locked letter a new error. The caller must write the head. An empty text changes
// nothing, and so does a damaged envelope, which Verify reports.
func replaceErrorText(ctx context.Context, tx driver.Tx, h *deadletter.Head, text string) error {
	if text == "" {
		return nil
	}
	stored, err := readParts(ctx, tx, *h, h.BodySize)
	if err != nil {
		return err
	}
	content, damage := decodeContent(nil, stored)
	if damage != nil || content.ErrorText == text {
		return nil
	}
	content.ErrorText = text
	oldEnd := h.Stored
	h.Stored = h.BodySize
	parts := table.Put(schema.LetterPartTable)
	addParts(parts, h, encodeEnvelope(content))
	unused := table.Delete(schema.LetterPartTable)
	for start := h.BodySize; start < oldEnd; start += schema.LetterPartBytes {
		if start >= h.Stored {
			unused.Add(schema.LetterPartRow{Key: h.Key, Letter: h.ID, Start: start})
		}
	}
	return tx.Write(ctx, parts.Write, unused.Write)
}
