package handlertx

import (
	"bytes"
	"encoding/json"
)

// A Link is stored in place of an answer that another handler has under the same message id. It is stored
// format. A type that embeds it must do so first.
type Link struct {
	AnsweredBy string `json:"countersign:answeredBy"` // the other handler
}

var linkStart = []byte(`{"countersign:answeredBy":`)

// Follow returns the handler that a stored answer links to, or "" if it is no [Link].
func Follow(answer []byte) string {
	var link Link
	if !bytes.HasPrefix(answer, linkStart) || json.Unmarshal(answer, &link) != nil {
		return ""
	}
	return link.AnsweredBy
}
