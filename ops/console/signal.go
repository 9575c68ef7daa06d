package console

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net/http"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/operating/pasted"
	"github.com/countersign/countersign/ops"
)

// A signalForm is what an operator has typed for [ops.Signal].
type signalForm struct {
	Name, Value string
	Token       string // is new for each empty form
}

func signalFormOf(r *request) signalForm {
	return signalForm{Name: r.PostForm.Get("signal"), Value: pasted.JSON(r.PostForm.Get("value")), Token: r.PostForm.Get("token")}
}

// withDefaults fills in a name only if there is no choice, because a browser suggests only the names that match the field.
func (f signalForm) withDefaults(awaited []string) signalForm {
	f.Token = cmp.Or(f.Token, rand.Text())
	if len(awaited) == 1 {
		f.Name = cmp.Or(f.Name, awaited[0])
	}
	return f
}

// id is the same for a double click and a reload. It differs if the operator goes back to the form and sends another value.
func (f signalForm) id() string {
	return digest.Of("countersign/console-signal/v1", f.Token, f.Value)
}

func sendSignal(r *request, form decisionForm, item ops.Item) (response, error) {
	if form.Signal.Token == "" {
		return response{}, errBadForm
	}
	err := r.store.sendSignal(r.Context(), form, item)
	text, isMalformed := malformedInput(err)
	_, isChanged := errors.AsType[*ops.ChangedError](err)
	switch {
	case err == nil:
		return response{redirect: extend(storyLink(item.Subject), "done", string(ops.Signal))}, nil
	case isMalformed:
		form.Objection = "The " + text + "."
		return actionResponse(r, http.StatusBadRequest, form)
	case isChanged:
		form.Objection = objectionOfChange
	case errors.Is(err, countersign.ErrRefused): // it quotes names, and no value
		form.Objection = "Nothing was done. " + err.Error()
	default:
		return response{}, err
	}
	return actionResponse(r, http.StatusConflict, form)
}

// sendSignal does not use [operatorStore.do], which would report the repetition of a signal as a change of the flow.
func (s operatorStore) sendSignal(ctx context.Context, form decisionForm, item ops.Item) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	_, err := ops.Do(ctx, s.shown, ops.Decision{
		Action: ops.Signal, Subject: item.Subject, Seen: item.Seen, Operator: s.operator.Name, Reason: form.Reason,
		Signal: form.Signal.Name, Value: form.Signal.Value, SignalID: form.Signal.id(),
	})
	return err
}
