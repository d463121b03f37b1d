<!-- Synthetic: the names below Authentication are made up, the values are those of the management console. -->
<Config>
  <Authentication>
    <Mode>Always</Mode>
    <Type>Header</Type>
    <Parameters>
      <HeaderName>X-Portal-User</HeaderName>
      <Prefix>canary\</Prefix>
    </Parameters>
    <LoginAddress>/canary.htm</LoginAddress>
    <Other>canary</Other>
  </Authentication>
  <GetWebTicket url="/QvAjaxZfc/GetWebTicket.aspx"><TrustedIP>192.0.2.1</TrustedIP></GetWebTicket>
  <AddCluster>
    <Name>usher</Name>
  </AddCluster>
</Config>
