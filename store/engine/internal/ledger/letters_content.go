package ledger

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"slices"

	"github.com/countersign/countersign/internal/deadletter"
)

// The content of a letter is stored as its envelope in one line of JSON, and then the body. This and [letterID] are stored format.

// An envelope has bytes instead of texts, because JSON would change what is not UTF-8.
type envelope struct {
	Subject  []byte      `json:"subject,omitempty"`
	Key      []byte      `json:"key,omitempty"`
	OrderKey []byte      `json:"order_key,omitempty"`
	Headers  [][2][]byte `json:"headers,omitempty"` // names and values
}

func encodeContent(c deadletter.Content) []byte {
	e := envelope{Subject: []byte(c.Subject), Key: []byte(c.Key), OrderKey: c.OrderKey}
	for _, h := range c.Headers {
		e.Headers = append(e.Headers, [2][]byte{[]byte(h.Name), h.Value})
	}
	line, _ := json.Marshal(e) // bytes can always be encoded
	return slices.Concat(line, []byte("\n"), c.Body)
}

func decodeContent(encoded []byte) (deadletter.Content, error) {
	line, body, _ := bytes.Cut(encoded, []byte("\n"))
	var e envelope
	if err := json.Unmarshal(line, &e); err != nil {
		return deadletter.Content{}, err
	}
	c := deadletter.Content{Subject: string(e.Subject), Key: string(e.Key), OrderKey: e.OrderKey, Body: body}
	for _, h := range e.Headers {
		c.Headers = append(c.Headers, deadletter.Header{Name: string(h[0]), Value: h[1]})
	}
	return c, nil
}

func letterID(encoded []byte) string {
	sum := sha256.Sum256(encoded)
	return hex.EncodeToString(sum[:16])
}
