package verify

import (
	"encoding/json"
	"fmt"

	"github.com/countersign/countersign/store/engine/internal/schema"
)

// answer verifies the record of a message. An erased answer is empty, and a refusal has any text.
func (v *verifier) answer(r schema.AnswerRow) {
	v.looked()
	what := fmt.Sprintf("answer of handler %q to message %q", r.Handler, r.ID)
	switch {
	case r.ID == "" && r.PublishedAt.IsZero():
		v.wrong(0, "answer_horizon", fmt.Sprintf("handler %q", r.Handler), "the time up to which its answers were pruned is missing")
	case r.ID == "":
		v.pruneMark(0, fmt.Sprintf("handler %q", r.Handler), r.PublishedAt)
	case !r.Refused && len(r.Answer) > 0 && !json.Valid(r.Answer):
		v.wrong(0, "answer", what, "it is not JSON")
	}
}
