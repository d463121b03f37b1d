# The user's Vagrantfile for run.sh. It selects software emulation, and boots the box's kernel directly, so the box needs no boot loader.
Vagrant.configure("2") do |config|
  config.vm.boot_timeout = 900
  config.ssh.connect_timeout = 180
  config.vm.provider :libvirt do |p|
    p.driver = "qemu"
    p.cpu_mode = "custom"
    p.cpu_model = "qemu64"
    p.graphics_type = "none"
    p.management_network_mode = "none"
    p.kernel = File.join(__dir__, "vmlinuz")
    p.initrd = File.join(__dir__, "initrd.img")
    p.cmd_line = "root=/dev/vda rw net.ifnames=0 console=ttyS0 quiet security=selinux"
  end
end
