package ops

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/countersign/countersign/ops/internal/limits"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/stretchr/testify/assert"
)

func TestConversionsKeepEveryField(t *testing.T) {
	assertKeepsFields(t, publicItem)
	assertKeepsFields(t, privateItem)
	assertKeepsFields(t, privateDecision)
	assertKeepsFields(t, publicStory)
	assertKeepsFields(t, publicOutcome)
	assertKeepsFields(t, publicTenantErasure)
	assertKeepsFields(t, privatePlan)
	assertKeepsFields(t, publicLimits, ".LastChange.Title", ".LastChange.IsGone") // only NameActs sets these
}

func TestConversionsTellNilFromEmpty(t *testing.T) {
	assert.Nil(t, publicItems(nil))
	assert.Equal(t, []Item{}, publicItems([]record.Item{}))
}

func TestPrivateConstantsHaveThePublicValues(t *testing.T) {
	actions := map[Action]record.Action{
		Retry: record.Retry, Skip: record.Skip, Cancel: record.Cancel, Found: record.Found, Absent: record.Absent, GiveUp: record.GiveUp,
		Pause: record.Pause, Resume: record.Resume, Close: record.Close, Erase: record.Erase, Run: record.Run,
		Undo: record.Undo, Abort: record.Abort, GiveOutcome: record.GiveOutcome, Dismiss: record.Dismiss, Signal: record.Signal, Keep: record.Keep,
	}
	for public, private := range actions {
		assert.EqualValues(t, public, private)
	}
	sources := map[LimitSource]limits.Source{
		FromCode: limits.FromCode, FromOverride: limits.FromOverride, FromConfigure: limits.FromConfigure, FromDefault: limits.FromDefault,
	}
	for public, private := range sources {
		assert.EqualValues(t, public, private)
	}
}

// assertKeepsFields sets one field after another, and expects the result to have the same fields with the same values.
func assertKeepsFields[From, To any](t *testing.T, convert func(From) To, onlyInResult ...string) {
	t.Helper()
	for path := range leavesOf(new(From)) {
		var from From
		fields := leavesOf(&from)
		setNonZero(fields[path])
		to := convert(from)
		converted := leavesOf(&to)
		for _, extra := range onlyInResult {
			delete(converted, extra)
		}
		assert.Equal(t, textsOf(fields), textsOf(converted), "%T%s", from, path)
	}
}

// leavesOf returns the plain fields below a pointer, by their paths. It gives each empty slice and pointer one zero element.
func leavesOf(pointer any) map[string]reflect.Value {
	leaves := map[string]reflect.Value{}
	addLeaves(leaves, "", reflect.ValueOf(pointer))
	return leaves
}

func addLeaves(leaves map[string]reflect.Value, path string, v reflect.Value) {
	switch {
	case v.Kind() == reflect.Pointer:
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		}
		addLeaves(leaves, path, v.Elem())
	case v.Kind() == reflect.Slice:
		if v.Len() == 0 {
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		}
		addLeaves(leaves, path, v.Index(0))
	case v.Kind() == reflect.Struct && v.Type() != reflect.TypeFor[time.Time]():
		for field, value := range v.Fields() {
			if field.Anonymous { // its type has another name on each side
				addLeaves(leaves, path, value)
			} else {
				addLeaves(leaves, path+"."+field.Name, value)
			}
		}
	default:
		leaves[path] = v
	}
}

func setNonZero(v reflect.Value) {
	switch {
	case v.Kind() == reflect.String:
		v.SetString("text")
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	default:
		v.Set(reflect.ValueOf(time.Unix(1, 0)))
	}
}

func textsOf(leaves map[string]reflect.Value) map[string]string {
	texts := map[string]string{}
	for path, v := range leaves {
		texts[path] = fmt.Sprint(v)
	}
	return texts
}
