package record

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/ops/model"
)

// The ledger has only the type of a handler's error, because the text can quote the message. With
// ack.Options.StoreErrorText, the dead letter has the text.

// These notes explain an error that has only a type.
const (
	noteOfTypeName  = "Only the type of the error is stored, because it was not marked with ack.Safe."
	noteOfErrorText = "The text of its error is shown together with the payload. " +
		"If it is missing there, set ack.Options.StoreErrorText in the consumer."
)

// trailingTypeName matches the type of an error at the end of a reason. Its first group is the separator before it.
var trailingTypeName = regexp.MustCompile(`(^|: )\*\w+\.\w+( \(SQLSTATE \w+\))?$`)

// AddErrorTexts completes the errors of the deliveries among items with the texts in their dead letters. Call it only
// for an operator who may see payloads, and after filtering.
func (v *View) AddErrorTexts(ctx context.Context, items []model.Item) error {
	var failed []*model.Item
	var keys []string // of failed
	for n, i := range items {
		kind, names, err := i.Subject.Parse()
		if err == nil && kind == countersign.DeliverySubject && i.Error != "" {
			failed = append(failed, &items[n])
			keys = append(keys, names[0])
		}
	}
	if len(keys) == 0 {
		return nil
	}
	byKey, err := v.ReviewLetters(ctx, keys...)
	if err != nil || len(byKey) == 0 {
		return err
	}
	var withLetter []*model.Item
	var heads []deadletter.Head // of withLetter
	for n, i := range failed {
		if head, isFound := letterOf(*i, byKey[keys[n]]); isFound {
			withLetter = append(withLetter, i)
			heads = append(heads, head)
		}
	}
	texts, err := v.Ledger.Letters().ReadErrorTexts(ctx, heads)
	if err != nil {
		return err
	}
	for n, i := range withLetter {
		addErrorText(i, texts[n])
	}
	return nil
}

// letterOf returns the letter whose error an item shows. Several messages can have one key, so the delivery in the
// title of a letter or a refusal decides. A gate's record has no title, and takes a letter with its reason.
func letterOf(i model.Item, ofKey deadletter.Reviews) (_ deadletter.Head, isFound bool) {
	own := slices.DeleteFunc(slices.Clone(ofKey), func(r deadletter.Review) bool {
		if i.Title == "" {
			return r.Reason != i.Error
		}
		return i.Title != r.Delivery && !strings.HasSuffix(i.Title, " "+r.Delivery)
	})
	if len(own) == 0 {
		return deadletter.Head{}, false
	}
	return slices.MinFunc(own, compareRanks).Head, true
}

// addErrorText puts a text in place of the error's type, and removes the notes that say where to find it.
func addErrorText(i *model.Item, text string) {
	if text == "" {
		return
	}
	if match := trailingTypeName.FindStringSubmatchIndex(i.Error); match != nil {
		endOfSeparator := match[3]
		i.Error = i.Error[:endOfSeparator] + text
	} else if !strings.Contains(i.Error, text) { // the reason has all of an error that was marked as safe
		i.Error += ": " + text
	}
	i.Note = strings.NewReplacer(" "+noteOfTypeName, "", " "+noteOfErrorText, "").Replace(i.Note)
}
