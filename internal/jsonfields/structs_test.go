package jsonfields_test

import (
	"reflect"
	"testing"

	"github.com/countersign/countersign/internal/jsonfields"
	"github.com/stretchr/testify/assert"
)

type (
	plan        struct{ Name string }
	similarPlan struct{ Name string }
	planChange  struct {
		By string
		To *plan `json:"new_plan"`
	}
	planTree struct {
		Children []planTree
		Plans    map[string]*plan
	}
	optionalPlan struct{ value plan }
)

func (o optionalPlan) MarshalJSON() ([]byte, error) { return []byte(o.value.Name), nil }

func TestStructsInATypeAreThoseThatItsJSONCanHave(t *testing.T) {
	for outer, hasPlan := range map[reflect.Type]bool{
		reflect.TypeFor[plan]():           true,
		reflect.TypeFor[[2]*plan]():       true,
		reflect.TypeFor[planTree]():       true,
		reflect.TypeFor[struct{ plan }](): true,
		reflect.TypeFor[optionalPlan]():   true,

		reflect.TypeFor[similarPlan]():          false,
		reflect.TypeFor[struct{ cache plan }](): false,
		reflect.TypeFor[struct {
			Cache plan `json:"-"`
		}](): false,
	} {
		assert.Equal(t, hasPlan, jsonfields.StructsIn(outer)[reflect.TypeFor[plan]()], outer)
	}
}

func TestOnlyTheUnknownFieldsOfSomeStructsAreFound(t *testing.T) {
	structs := jsonfields.Structs{reflect.TypeFor[plan](): true, reflect.TypeFor[struct{}](): true}
	for _, c := range []struct {
		into       reflect.Type
		text, want string
	}{
		{reflect.TypeFor[plan](), `{"Name":"a","Seats":5}`, "Seats"},
		{reflect.TypeFor[plan](), `{"name":"a","Seats":0}`, ""},
		{reflect.TypeFor[plan](), `null`, ""},
		{reflect.TypeFor[plan](), `{`, ""},
		{reflect.TypeFor[similarPlan](), `{"Name":"a","Seats":5}`, ""},
		{reflect.TypeFor[struct{}](), `{"Seats":5}`, ""},
		{reflect.TypeFor[[]*plan](), `[{"Name":"a"},null,{"Name":"b","Seats":5}]`, "Seats"},
		{reflect.TypeFor[planChange](), `{"By":"a","Live":true,"new_plan":{"Name":"a"}}`, ""},
		{reflect.TypeFor[planChange](), `{"By":"a","Live":true,"new_plan":{"Name":"a","Seats":5}}`, "new_plan.Seats"},
		{reflect.TypeFor[struct{ planChange }](), `{"NEW_PLAN":{"Seats":5}}`, "NEW_PLAN.Seats"},
		{reflect.TypeFor[planTree](), `{"Children":[{"Plans":{"ann":{"Seats":5}}}]}`, "Children.Plans.*.Seats"},
	} {
		assert.Equal(t, c.want, structs.FindUnknown(c.into, []byte(c.text)), c.text)
	}
}
