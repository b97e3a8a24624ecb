package client

import (
	"os"
	"reflect"
	"regexp"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestMain(m *testing.M) { os.Exit(testenv.Isolated(m).Run()) }

// A field that the copy forgets would be ignored in silence.
func TestEveryOptionReachesTheLocker(t *testing.T) {
	var o Options
	fill(reflect.ValueOf(&o).Elem())
	got := reflect.ValueOf(o.internal())
	for public, copied := range map[reflect.Type]reflect.Value{
		reflect.TypeFor[Options](): got, reflect.TypeFor[Hooks](): got.FieldByName("Hooks"), reflect.TypeFor[Job](): got.FieldByName("Job"),
	} {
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
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Now()))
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

// errors.Is compares values, so an error that this package made itself would match nothing.
func TestEveryErrorIsTheEnginesValue(t *testing.T) {
	source, err := os.ReadFile("errors.go")
	if err != nil {
		t.Fatal(err)
	}
	declared := regexp.MustCompile(`(?m)^\s*(?:var )?(Err\w+) += (.*)$`).FindAllStringSubmatch(string(source), -1)
	if len(declared) == 0 {
		t.Fatal("errors.go declares no errors")
	}
	for _, d := range declared {
		if d[2] != "locker."+d[1] {
			t.Errorf("%s is %s, want locker.%[1]s", d[1], d[2])
		}
	}
}
