package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	core "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// staticPods runs the commands of the manifests in a folder as kubelet does, but without containers. A command runs as
// long as its manifest is there unchanged.
func staticPods(folder string) {
	running := map[string]context.CancelFunc{}
	for ; ; time.Sleep(200 * time.Millisecond) {
		var manifests []string
		files, _ := filepath.Glob(folder + "/*.yaml")
		for _, file := range files {
			content, _ := os.ReadFile(file)
			manifests = append(manifests, string(content))
		}
		for manifest, stop := range running {
			if !slices.Contains(manifests, manifest) {
				stop()
				delete(running, manifest)
			}
		}
		for _, manifest := range manifests {
			if running[manifest] == nil {
				ctx, stop := context.WithCancel(context.Background())
				running[manifest] = stop
				go runPod(ctx, manifest)
			}
		}
	}
}

func runPod(ctx context.Context, manifest string) {
	words, err := commandOf(manifest)
	for ; err == nil && ctx.Err() == nil; time.Sleep(time.Second) {
		command := exec.CommandContext(ctx, words[0], words[1:]...)
		command.Stderr, command.WaitDelay = os.Stderr, 5*time.Second
		command.Cancel = func() error { return command.Process.Signal(syscall.SIGTERM) }
		fmt.Println(words[0], "has ended:", command.Run())
	}
	if err != nil {
		fmt.Println("a manifest is refused:", err)
	}
}

// commandOf returns the command of a pod whose container sees the files of the node where the node has them.
func commandOf(manifest string) ([]string, error) {
	var pod core.Pod
	if err := yaml.UnmarshalStrict([]byte(manifest), &pod); err != nil || len(pod.Spec.Containers) != 1 {
		return nil, fmt.Errorf("it is no pod with one container: %v", err)
	}
	container := pod.Spec.Containers[0]
	// An absolute path names a program of the node; the images have theirs on the PATH.
	hasProgram := !filepath.IsAbs(container.Command[0])
	for _, mount := range container.VolumeMounts {
		isIts := func(volume core.Volume) bool {
			return volume.Name == mount.Name && volume.HostPath != nil && volume.HostPath.Path == mount.MountPath
		}
		if !slices.ContainsFunc(pod.Spec.Volumes, isIts) {
			return nil, fmt.Errorf("no volume has %s", mount.MountPath)
		}
		hasProgram = hasProgram || mount.MountPath == container.Command[0]
	}
	if !hasProgram {
		return nil, fmt.Errorf("%s is not in the container", container.Command[0])
	}
	return container.Command, nil
}
