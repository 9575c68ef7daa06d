package handlertx

import (
	"bytes"
	"cmp"
	"encoding/json"
)

// A Link is stored in place of an answer that is stored under another handler or id. It is stored format.
type Link struct {
	AnsweredBy string `json:"countersign:answeredBy"` // the handler of the answer
	ID         string `json:"id,omitempty"`           // the id of the answer; empty means the id of the link
}

var linkStart = []byte(`{"countersign:answeredBy":`)

// Follow returns the handler and the id to which the answer of the message id leads. isLink is false if the answer
// is no [Link].
func Follow(id string, answer []byte) (handler, targetID string, isLink bool) {
	var link Link
	if !bytes.HasPrefix(answer, linkStart) || json.Unmarshal(answer, &link) != nil || link.AnsweredBy == "" {
		return "", "", false
	}
	return link.AnsweredBy, cmp.Or(link.ID, id), true
}
