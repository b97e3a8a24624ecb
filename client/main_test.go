package client

import (
	"os"
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestMain(m *testing.M) { os.Exit(testenv.Isolated(m).Run()) }

// A field that the copy forgets would be ignored in silence.
func TestEveryOptionReachesTheLocker(t *testing.T) {
	var o Options
	fill(reflect.ValueOf(&o).Elem())
	got := reflect.ValueOf(o.internal())
	for public, copied := range map[reflect.Type]reflect.Value{reflect.TypeFor[Options](): got, reflect.TypeFor[Hooks](): got.FieldByName("Hooks")} {
		for field := range public.Fields() {
			if copied.FieldByName(field.Name).IsZero() {
				t.Errorf("%s.%s is not copied", public.Name(), field.Name)
			}
		}
	}
}

// fill gives v a value other than zero.
func fill(v reflect.Value) {
	switch kind := v.Kind(); {
	case !v.CanSet():
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	case kind == reflect.Bool:
		v.SetBool(true)
	case kind == reflect.String:
		v.SetString("x")
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
	case kind == reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
	case kind == reflect.Func:
		v.Set(reflect.MakeFunc(v.Type(), nil))
	case kind == reflect.Interface:
		v.Set(reflect.ValueOf(os.Stderr))
	case kind == reflect.Struct:
		for _, field := range v.Fields() {
			fill(field)
		}
	}
}
