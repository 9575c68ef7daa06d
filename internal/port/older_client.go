package port

import (
	"errors"
	"reflect"

	"github.com/countersign/countersign"
)

// CheckCarriesLimits refuses a remote.Client of 1d212f7b or earlier, also if a wrapper embeds it. That module still compiles with this
// library, and would leave limits and their keys out of its requests without an error.
func CheckCarriesLimits(db any) error {
	return checkCarriesLimits(db, "github.com/countersign/countersign/remote")
}

// checkCarriesLimits goes by the type's name, because the older client has no method that this module could ask.
func checkCarriesLimits(db any, clientPackage string) error {
	if Carried(db) != nil {
		return nil
	}
	isOlderClient := func(v any) bool {
		t := reflect.TypeOf(v)
		if t == nil || t.Kind() != reflect.Pointer || t.Elem().PkgPath() != clientPackage || t.Elem().Name() != "Client" {
			return false
		}
		_, knowsLimits := t.MethodByName("ConfigureLimitKey")
		return !knowsLimits
	}
	if find(db, isOlderClient, maxWrappers) != nil {
		return olderClientError{}
	}
	return nil
}

type olderClientError struct{}

func (olderClientError) Error() string {
	return "occurrence: this version of the module remote can't send named limits or limit keys: update it together with the library"
}

// Is reports whether target is the error's kind.
func (olderClientError) Is(target error) bool {
	return target == countersign.ErrRefused || target == errors.ErrUnsupported
}
