package ack

import (
	"reflect"
	"strings"

	"github.com/countersign/countersign"
)

// keeperOfReleased returns who keeps the rejected messages of a source that is too old to say so. A program can have the released
// module for JetStream or Watermill beside this core, and only their options tell: see the field o of their sources. For any other
// source, and behind a wrapper, the result is the safe [KeptByStore].
func keeperOfReleased(s Source) Keeper {
	source := reflect.Indirect(reflect.ValueOf(s))
	if source.Kind() != reflect.Struct {
		return KeptByStore
	}
	module := strings.TrimPrefix(source.Type().PkgPath(), reflect.TypeFor[countersign.Scope]().PkgPath())
	if module != "/brokers/natsjetstream" && module != "/brokers/watermill" {
		return KeptByStore
	}
	options := source.FieldByName("o")
	if options.Kind() != reflect.Struct || options.FieldByName("OrderKey").IsValid() { // a newer one sets the keeper itself
		return KeptByStore
	}
	deadLetter := options.FieldByName("DeadLetter")
	dropRejected := options.FieldByName("DropRejected")
	switch {
	case deadLetter.Kind() == reflect.String && deadLetter.String() != "":
		return KeptByBroker
	case dropRejected.IsValid() && !dropRejected.IsZero():
		return KeptByNobody
	}
	return KeptByStore
}
