<!-- Synthetic: everything here is odd in some way. -->
<AddCluster>
  <Name>prod</Name>
  <Name>second</Name>
  <LoadBalancing>None</LoadBalancing>
  <AddQvs><Machine>localhost</Machine><Weight>1</Weight></AddQvs>
  <AddQvs><Machine>192.0.2.9</Machine></AddQvs>
  <AddQvs><Weight>1</Weight></AddQvs>
  <AddQvs><Machine>n1</Machine><Weight>0</Weight></AddQvs>
  <AddQvs><LinkMachineName>N1</LinkMachineName><Weight>50</Weight></AddQvs>
  <AddQvs><Machine>N2</Machine><Weight>heavy</Weight></AddQvs>
  <AddQvs><Machine>n3</Machine><Weight>2000</Weight></AddQvs>
  <AddQvs><Machine>shared.example.com</Machine><Weight>5</Weight></AddQvs>
</AddCluster>
