package console

import (
	"slices"
	"strconv"

	"github.com/countersign/countersign/internal/operating/pasted"
	"github.com/countersign/countersign/ops"
)

// The values of the field "outcome".
const (
	outcomeResult = "result"
	outcomeError  = "error"
	outcomeDone   = "done"
)

// An outcomeForm is what an operator has typed for [ops.GiveOutcome].
type outcomeForm struct {
	Step, Kind, Value string
	Round             int // that the form was made for
}

func outcomeFormOf(r *request) outcomeForm {
	round, err := strconv.Atoi(r.PostForm.Get("round"))
	if err != nil {
		return outcomeForm{} // without its round, the outcome could go to another one
	}
	return outcomeForm{Round: round, Step: r.PostForm.Get("step"), Kind: r.PostForm.Get("outcome"), Value: pasted.JSON(r.PostForm.Get("value"))}
}

// isComplete keeps an empty field from meaning that an undo was done.
func (f outcomeForm) isComplete() bool {
	hasValue := f.Kind == outcomeResult || f.Kind == outcomeError
	return f.Kind == outcomeDone || (hasValue && f.Value != "")
}

// addTo returns the decision with the outcome.
func (f outcomeForm) addTo(d ops.Decision) ops.Decision {
	d.Step = f.Step
	d.Round = f.Round
	switch f.Kind {
	case outcomeResult:
		d.Result = f.Value
	case outcomeError:
		d.Failure = f.Value
	}
	return d
}

// openSteps are the choices of the form.
type openSteps []ops.OpenStep

// HasUndo reports whether one of them is an undo.
func (o openSteps) HasUndo() bool {
	return slices.ContainsFunc(o, func(s ops.OpenStep) bool { return s.IsUndo })
}

// TakesResult reports whether one of them can get a result.
func (o openSteps) TakesResult() bool {
	return slices.ContainsFunc(o, func(s ops.OpenStep) bool { return !s.IsUndo && !s.NeedsError })
}

// round returns the round that all of them are in, or 0 if there are none.
func (o openSteps) round() int {
	if len(o) == 0 {
		return 0
	}
	return o[0].Round
}

// HasStep reports whether one of them is no undo.
func (o openSteps) HasStep() bool {
	return slices.ContainsFunc(o, func(s ops.OpenStep) bool { return !s.IsUndo })
}
