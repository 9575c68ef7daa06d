package inspect

// An EffectID names an effect among those of all owners.
type EffectID struct{ Owner, ID string }
