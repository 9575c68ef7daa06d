// Package datasubject says whom work is about, and for which tenant it runs, so that an erasure need not search for it.
//
// A program names a data subject, and only its hash goes on from there, in a [Label]. The store writes the label in the transaction of
// each record. A claim reads it back, and the runner puts it into the context of the user's function, so what that causes inherits it.
package datasubject

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"

	"github.com/countersign/countersign/internal/digest"
)

// HashDigits is the length of a hash.
const HashDigits = 32

// A Label has the hashes by which an erasure finds a record. Each can be empty.
type Label struct {
	Subject string
	Tenant  string // for work that a tenant has caused outside of its namespace
}

// Hash returns the hash of a data subject, or "" for an empty one. It ignores white space at both ends, which is easily pasted along.
// It is stored format.
func Hash(subject string) string {
	subject = strings.TrimSpace(subject)
	if subject == "" {
		return ""
	}
	return digest.Of("countersign/data-subject/v1", subject)[:HashDigits]
}

// HashInherited returns the hash for work that has inherited a data subject from an event, or through a key that names
// it, given the subject's [Hash]. An erasure waits for such work, and does not cancel it. The result is "" for "".
// It is stored format.
func HashInherited(hash string) string {
	if hash == "" {
		return ""
	}
	return digest.Of("countersign/event-subject/v1", hash)[:HashDigits]
}

// HashTenant returns the hash of a tenant. An outbox message does not know its event store, and passes "". It is stored format.
func HashTenant(eventStore, namespace string) string {
	return digest.Of("countersign/tenant/v1", eventStore, namespace)[:HashDigits]
}

// AsCreator returns the label for an owner or a schedule that work with the label l has created. Others can share such
// a record, so an erasure only lists it. The hashes differ from those of l, because releases that don't know these
// labels would refuse to erase l. They are stored format.
func (l Label) AsCreator() Label {
	hashOf := func(hash string) string {
		if hash == "" {
			return ""
		}
		return digest.Of("countersign/creator/v1", hash)[:HashDigits]
	}
	return Label{Subject: hashOf(l.Subject), Tenant: hashOf(l.Tenant)}
}

// IsHash reports whether a text can be one of the hashes in a label.
func IsHash(text string) bool {
	return text == "" || len(text) == HashDigits && strings.Trim(text, "0123456789abcdef") == ""
}

const textPrefix = "countersign.label:"

// Text returns the form in which a label travels in a claim, over the network, or in a row of new_jobs. It is "" for the zero label.
func (l Label) Text() string {
	if l == (Label{}) {
		return ""
	}
	return textPrefix + l.Subject + "/" + l.Tenant
}

// Parse is the inverse of [Label.Text]. For any other text, it returns the zero label.
func Parse(text string) Label {
	hashes, hasPrefix := strings.CutPrefix(text, textPrefix)
	subject, tenant, hasBoth := strings.Cut(hashes, "/")
	if !hasPrefix || !hasBoth || !IsHash(subject) || !IsHash(tenant) {
		return Label{}
	}
	return Label{Subject: subject, Tenant: tenant}
}

// Named returns the label with another data subject. The text of a whole label replaces the tenant too.
func (l Label) Named(subject string) Label {
	if whole := Parse(subject); whole != (Label{}) {
		return whole
	}
	l.Subject = Hash(subject)
	return l
}

// ForKey returns what a job with a unique key, or a schedule with an id, inherits of l. Others can share such a record,
// so that is nothing unless the key names the subject: it equals the subject, or its whole part before or after one "/"
// or ":" does. Even then "product/7" need not be about customer "7", so the subject is only inherited: see
// [HashInherited]. The tenant is never passed on, because its erasure would cancel what the record causes.
//
// The clients for Python and TypeScript have the same rule.
func (l Label) ForKey(key string) Label {
	if l.Subject == "" {
		return Label{}
	}
	names := []string{key}
	for i, c := range key {
		if c == '/' || c == ':' {
			names = append(names, key[:i], key[i+1:])
		}
	}
	for _, name := range names {
		hash := Hash(name)
		if inherited := HashInherited(hash); hash == l.Subject || inherited == l.Subject {
			return Label{Subject: inherited}
		}
	}
	return Label{}
}

// IsDroppedBy reports whether an erasure by this label would miss a job in a queue that is recorded with it. That
// happens only to a job with a unique key and without a subject of its own: see [Label.ForKey].
func (l Label) IsDroppedBy(uniqueKey, subject, eventStore, namespace string) bool {
	if uniqueKey == "" || subject != "" {
		return false
	}
	dropsTenant := l.Tenant != "" && l.Tenant != HashTenant(eventStore, namespace)
	return dropsTenant || l.Subject != "" && l.ForKey(uniqueKey) == Label{}
}

// Key is the key of the label and the tenant in a context. It is a plain string, because a *gin.Context passes on no
// other keys.
const Key = "github.com/countersign/countersign/datasubject"

// A Slot lets a handler name the data subject for the code that has called it, which never sees a context that the handler derives.
// The zero value is empty.
type Slot struct{ label atomic.Pointer[Label] }

// Fill replaces the label of the contexts that have the slot.
func (s *Slot) Fill(l Label) { s.label.Store(&l) }

type labelContext struct {
	context.Context
	label Label
	slot  *Slot // that of the innermost handler, or nil

	eventStore, namespace string // see [TenantOf]
	tenantHash            string // replaces that of the label if replacesTenant is true

	followsSlot    bool // false if the label was set within that handler, for some of its calls
	replacesTenant bool // [WithTenant] came after the label was set
}

// Value implements [context.Context].
func (c *labelContext) Value(key any) any {
	if key == Key {
		return c
	}
	return c.Context.Value(key)
}

func find(ctx context.Context) *labelContext {
	c, _ := ctx.Value(Key).(*labelContext)
	return c
}

// derive returns a child of ctx with the same label, slot and tenant.
func derive(ctx context.Context) *labelContext {
	c := new(labelContext)
	if outer := find(ctx); outer != nil {
		*c = *outer
	}
	c.Context = ctx
	return c
}

// Of returns the label of the work that is done with a context.
func Of(ctx context.Context) Label {
	c := find(ctx)
	if c == nil {
		return Label{}
	}
	label := c.labelBeforeTenant()
	if c.replacesTenant {
		label.Tenant = c.tenantHash
	}
	return label
}

// OfHandler returns the label that the handler's slot gets if the data subject is named with ctx. It differs from [Of]
// in a handler that has a tenant and makes some calls for another one: that handler keeps its own.
func OfHandler(ctx context.Context) Label {
	label := Of(ctx)
	if c := find(ctx); c != nil {
		label.Tenant = cmp.Or(c.labelBeforeTenant().Tenant, label.Tenant)
	}
	return label
}

func (c *labelContext) labelBeforeTenant() Label {
	if c.followsSlot {
		if filled := c.slot.label.Load(); filled != nil {
			return *filled
		}
	}
	return c.label
}

// SlotOf returns the slot of the innermost handler, or nil.
func SlotOf(ctx context.Context) *Slot {
	if c := find(ctx); c != nil {
		return c.slot
	}
	return nil
}

// With returns a context that has a label, whatever its handler names later.
func With(ctx context.Context, l Label) context.Context {
	c := derive(ctx)
	c.label, c.followsSlot, c.replacesTenant = l, false, false
	return c
}

// WithSlot returns the context for a handler. It has the label until the slot is filled.
func WithSlot(ctx context.Context, l Label, slot *Slot) context.Context {
	c := derive(ctx)
	c.label, c.slot, c.followsSlot, c.replacesTenant = l, slot, true, false
	return c
}

// ForHandler is [WithSlot] with a new slot, and the label of ctx.
func ForHandler(ctx context.Context) context.Context { return WithSlot(ctx, Of(ctx), new(Slot)) }

// DefaultNamespace is the namespace of countersign.DefaultScope.
const DefaultNamespace = "default"

// WithTenant returns a context for a function that runs for a namespace. The empty name is that of an application's
// queue, and hides the tenant of an outer function. The label gets this tenant too, while its data subject still
// follows the handler's slot.
func WithTenant(ctx context.Context, eventStore, namespace string) context.Context {
	c := derive(ctx)
	c.eventStore, c.namespace = eventStore, namespace
	c.tenantHash, c.replacesTenant = LabelToPassOn("", eventStore, namespace).Tenant, true
	return c
}

// TenantOf returns what [WithTenant] has set, or empty names.
func TenantOf(ctx context.Context) (eventStore, namespace string) {
	if c := find(ctx); c != nil {
		return c.eventStore, c.namespace
	}
	return "", ""
}

// IsTenant reports whether a namespace is that of a tenant. The default one and an application's queue serve everybody.
func IsTenant(namespace string) bool {
	return namespace != "" && namespace != DefaultNamespace
}

// LabelToPassOn returns the label that a record in a namespace passes on. stored is the text of its own, which lacks
// the tenant if the namespace names that.
func LabelToPassOn(stored, eventStore, namespace string) Label {
	label := Parse(stored)
	if IsTenant(namespace) {
		label.Tenant = HashTenant(eventStore, namespace)
	}
	return label
}

// IsShared reports whether the program has named the empty data subject for ctx, which says that the work serves many
// people. It is false if the program has named none.
func IsShared(ctx context.Context) bool {
	c := find(ctx)
	for c != nil && c.replacesTenant { // it has only copied the subject of an outer context, if there is one
		c = find(c.Context)
	}
	if c == nil {
		return false
	}
	isNamed := !c.followsSlot || c.slot.label.Load() != nil
	return isNamed && Of(ctx).Subject == ""
}
