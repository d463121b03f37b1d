# Lets Vagrant configure a Debian guest's network through NetworkManager, as it does on AlmaLinux. Vagrant's own code for that writes
# ifcfg files, which Debian's NetworkManager cannot read. The tests append this file to the user's own Vagrantfile.

module NetworkManagerGuest
  def self.configure_networks(machine, networks) #: (Vagrant::Machine, Array[Hash[Symbol, untyped]]) -> void
    networks.each do |network|
      device = "eth#{network[:interface]}"
      machine.communicate.sudo(<<~SHELL)
        set -e
        systemctl start NetworkManager
        test -e /etc/NetworkManager/system-connections/#{device}.nmconnection ||
          nmcli connection add type ethernet con-name #{device} ifname #{device} ip4 #{network[:ip]}/24 ipv6.method disabled
        nmcli connection up #{device}
      SHELL
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "network_manager"
    guest(:network_manager, :linux) { Vagrant.plugin("2", :guest) }
    guest_capability(:network_manager, :configure_networks) { NetworkManagerGuest }
  end
end

Vagrant.configure("2") { |config| config.vm.guest = :network_manager }
