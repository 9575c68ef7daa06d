package ledger

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"

	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
}

func encodeEnvelope(c deadletter.Content) []byte {
	e := envelope{Subject: []byte(c.Subject), Key: []byte(c.Key), OrderKey: c.OrderKey, Received: c.Received}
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
	c := deadletter.Content{Subject: string(e.Subject), Key: string(e.Key), OrderKey: e.OrderKey, Body: body, Received: e.Received}
	for _, h := range e.Headers {
		c.Headers = append(c.Headers, deadletter.Header{Name: string(h[0]), Value: h[1]})
	}
	return c, nil
}

// letterID leaves out the headers, because brokers change some with each delivery.
func letterID(c deadletter.Content) string {
	body := sha256.Sum256(c.Body)
	return digest.Of("countersign/letter/v1", c.Subject, c.Key, string(c.OrderKey), hex.EncodeToString(body[:]))[:schema.LetterIDBytes]
}

// ReadContent reads the parts of a letter, and reports whether they are all of its content.
func ReadContent(ctx context.Context, db driver.Reader, h deadletter.Head) (c deadletter.Content, isIntact bool, err error) {
	var all []byte
	for after := -1; ; {
		parts := table.Find(partsAfter, schema.LetterPartRow{Key: h.Key, Letter: h.ID, Start: after})
		parts.Limit = partsAtOnce
		if err := db.Read(ctx, &parts.Read); err != nil {
			return c, false, err
		}
		for part := range parts.Each {
			all = append(all, part.Bytes...)
			after = part.Start
		}
		if parts.Found.Len() < partsAtOnce {
			break
		}
	}
	if len(all) != h.Stored || h.BodySize < 0 || h.BodySize > len(all) {
		return c, false, nil
	}
	c, damage := decodeContent(all[:h.BodySize:h.BodySize], all[h.BodySize:])
	return c, damage == nil && letterID(c) == h.ID, nil
}
